#!/bin/sh
# Prints what libtest would for the tests in its arguments, each of which does what its name says.
passed=0
for name; do
  case $name in -*) continue ;; esac
  mkdir "$TIDEWIRE_LOGS/$name"
  case $name in
    passes) echo "test $name ... ok" && passed=1 ;;
    fails) echo "test $name ... FAILED" ;;
    hangs) exec sleep 3600 ;;
    exits) exit 0 ;;
    quits) kill -KILL $$ ;;
  esac
done
cat <<END

failures:

---- fails stdout ----
expected by this test

failures:
    fails

test result: FAILED. $passed passed; 1 failed
END
exit 101

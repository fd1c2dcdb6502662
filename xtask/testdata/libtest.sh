#!/bin/sh
# Prints libtest's events for the tests in its arguments, each of which does what its name says.
event() {
  echo "{\"type\": \"test\", \"event\": \"$1\", \"name\": \"$name\", \"stdout\": \"expected by this test\"}"
}
for name; do
  case $name in -*) continue ;; esac
  mkdir "$TIDEWIRE_LOGS/$name"
  event started
  case $name in
    passes) event ok ;;
    fails) event failed ;;
    hangs) exec sleep 3600 ;;
    exits) exit 0 ;;
  esac
done

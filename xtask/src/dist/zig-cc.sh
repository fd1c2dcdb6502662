#!/bin/sh
# The C compiler for librdkafka, whose configure script ignores the one that cargo-zigbuild sets for the
# target. It also falls back to gcc if --version fails, as it does for a target with a glibc version.
[ "$1" = --version ] || set -- -fno-sanitize=all -target "$ZIG_TARGET" "$@"
exec cargo-zigbuild zig cc -- "$@"

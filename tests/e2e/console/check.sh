#!/usr/bin/env bash
# Checks the web console: its format, lints and types, and then all its pages in a browser against running nodes.
# BIFRUST_BIN names the program. With --fix, it first formats the files. With --few, it opens only a few pages.
set -uo pipefail
cd "$(dirname "$0")/../../.." || exit
here=tests/e2e/console
sources=(crates/edge/api/console "$here")
export PATH="$PWD/$here/node_modules/.bin:$PATH"

lacks() { printf '%s is missing: run tests/install\n' "$1" >&2 && exit 1; }
command -v node >/dev/null || lacks "the program node"
cmp -s "$here/package-lock.json" "$here/node_modules/installed" ||
    lacks "the current version of the packages in $here/package-lock.json"

status=0
format=--check
if [[ "${1:-}" == --fix ]]; then format=--write; fi
prettier "$format" --log-level warn --print-width 120 --ignore-path "$here/.gitignore" "${sources[@]}" || status=1
eslint --config "$here/eslint.config.js" --max-warnings 0 "${sources[@]}" || status=1
# openapi-typescript needs the library of TypeScript 5, so version 7 is installed under another name.
node "$here/openapi.js" && node "$here/node_modules/typescript-7/bin/tsc" --project "$here" || status=1
((status)) && exit 1

command -v "${CHROMIUM:-chromium}" >/dev/null || lacks "the program ${CHROMIUM:-chromium}"
command -v mosquitto_pub >/dev/null || lacks "the program mosquitto_pub"
/usr/bin/python3 -c 'import paho.mqtt' 2>/dev/null || lacks python3-paho-mqtt
command -v openssl >/dev/null || lacks "the program openssl"
cmp -s tests/e2e/clients/oidc/package-lock.json target/tools/oidc/installed || lacks "the current version of oidc-provider"
suites=(snippets objects)
if [[ "${1:-}" != --few ]]; then suites+=(console jobs oidc); fi
for tests in "${suites[@]}"; do node --test-reporter spec "$here/$tests.test.js" || status=1; done
exit "$status"

#!/usr/bin/env bash
# Checks the web console: its format, lints and types, and then all its pages in a browser against running nodes.
# BIFRUST_BIN names the program. With --fix, it first formats the files. Exit code 77: this machine lacks something.
set -uo pipefail
cd "$(dirname "$0")/../../.." || exit
here=tests/e2e/console
sources=(crates/edge/api/console "$here")
export PATH="$PWD/$here/node_modules/.bin:$PATH"

lacks() { printf 'the check of the console needs %s\n' "$1" >&2 && exit 77; }
command -v npm >/dev/null || lacks "Node.js 20 with npm"
if ! cmp -s "$here/package-lock.json" "$here/node_modules/installed.json"; then
    install() { npm ci --prefix "$here" --ignore-scripts --no-audit --no-fund; }
    install || { sleep 20 && install; } || lacks "the packages of $here/package.json"
    cp "$here/package-lock.json" "$here/node_modules/installed.json"
fi

status=0
format=--check
if [[ "${1:-}" == --fix ]]; then format=--write; fi
prettier "$format" --log-level warn --print-width 120 --ignore-path "$here/.gitignore" "${sources[@]}" || status=1
eslint --config "$here/eslint.config.js" --max-warnings 0 "${sources[@]}" || status=1
node "$here/openapi.js" && tsc --project "$here" || status=1
((status)) && exit 1

command -v "${CHROMIUM:-chromium}" >/dev/null || lacks "Chromium (Debian: chromium), or CHROMIUM with its path"
command -v mosquitto_pub >/dev/null || lacks "mosquitto_pub (Debian: mosquitto-clients)"
/usr/bin/python3 -c 'import paho.mqtt' 2>/dev/null || lacks "Paho (Debian: python3-paho-mqtt)"
command -v openssl >/dev/null || lacks "OpenSSL 3 (Debian: openssl)"
for tests in objects console; do node --test-reporter spec "$here/$tests.test.js" || status=1; done
exit "$status"

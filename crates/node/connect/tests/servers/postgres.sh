#!/usr/bin/env bash
# postgres.sh FOLDER PORT [OPTION...]: runs Debian's PostgreSQL on 127.0.0.1 and on a socket in FOLDER, for tests and
# benchmarks. The user postgres needs no password; every other user needs one, and TLS. With the variable
# PRIMARY_PORT, the server is a standby of the one at that port.
set -euo pipefail
folder="$1" port="$2" as=()
programs="$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -1)"
if [[ "$(id -u)" == 0 ]]; then
    chown -R nobody "$folder"
    as=(setpriv --reuid=nobody --regid=nogroup --clear-groups)
fi
cd "$folder"
if [[ ! -d data && -n "${PRIMARY_PORT:-}" ]]; then
    "${as[@]}" "$programs/pg_basebackup" -h 127.0.0.1 -p "$PRIMARY_PORT" -U postgres -D data \
        --write-recovery-conf --checkpoint fast --no-sync --no-manifest
elif [[ ! -d data ]]; then
    "${as[@]}" "$programs/initdb" --username postgres --auth trust --encoding UTF8 --no-locale --no-sync data
    printf '%s\n' 'local all all trust' 'host all,replication postgres all trust' 'hostssl all all all scram-sha-256' >data/pg_hba.conf
fi
exec "${as[@]}" "$programs/postgres" -D data -h 127.0.0.1 -p "$port" -k "$folder" -c dynamic_shared_memory_type=mmap "${@:3}"

#!/usr/bin/env bash
# toolchains.sh FOLDER: installs the toolchains that tests/install needs, and prints the folders to add to the PATH.
set -euo pipefail
home="$1" maven=3.10.3
exec 3>&1 >&2

micromamba create --yes --override-channels --channel conda-forge --prefix "$home/conda" \
    gcc_impl_linux-64=16 gxx_impl_linux-64=16 python=3.15 nodejs=26 openjdk=25 maven
mkdir "$home/bin"
for program in python3 node npm java javac; do ln -s "$home/conda/bin/$program" "$home/bin/"; done

# The tests link Debian's libraries, so the compilers must not use the system root of conda-forge.
for compiler in cc c++; do
    printf '#!/bin/sh\nexec %s --sysroot=/ "$@"\n' "$home/conda/bin/x86_64-conda-linux-gnu-$compiler" >"$home/bin/$compiler"
    chmod +x "$home/bin/$compiler"
done

# conda-forge has an older Maven, which fetches this one.
cd "$home"
PATH="$home/conda/bin:$PATH" mvn --quiet --batch-mode dependency:copy \
    -Dartifact="org.apache.maven:apache-maven:$maven:tar.gz:bin" -DoutputDirectory="$home"
tar -xf "apache-maven-$maven-bin.tar.gz"
printf '%s\n' "$home/bin" "$home/apache-maven-$maven/bin" >&3

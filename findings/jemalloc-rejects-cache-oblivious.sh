#!/bin/sh
# The manual of jemalloc 5.3.0 describes the option opt.cache_oblivious, and mallctl reports it, but
# MALLOC_CONF cannot set it. Seen: "<jemalloc>: Invalid conf pair: cache_oblivious:false", and
# "opt.cache_oblivious: true" in the statistics. Package interpose therefore does not pass it.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq libjemalloc2=5.3.0-1 libjemalloc-dev=5.3.0-1 2>/dev/null
for package in ./*.deb; do dpkg -x "$package" .; done
zcat usr/share/man/man3/jemalloc.3.gz | grep -F 'opt\&.cache_oblivious ('
jemalloc=$(echo "$dir"/usr/lib/*/libjemalloc.so.2)
LD_PRELOAD=$jemalloc MALLOC_CONF=cache_oblivious:false,stats_print:true /bin/true 2>output
grep -F '<jemalloc>: Invalid conf pair: cache_oblivious:false' output
grep -F 'opt.cache_oblivious: true' output

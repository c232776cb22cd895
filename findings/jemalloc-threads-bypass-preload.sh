#!/bin/sh
# jemalloc 5.3.0 as a shared library starts its background threads through dlsym(RTLD_NEXT), which
# skips preloaded libraries. A preloaded pthread_create therefore misses them, unless jemalloc is
# preloaded before it. Seen: "after: 0 of 1 threads, before: 1 of 1 threads". Debian's redis-server
# enables these threads; package interpose preloads jemalloc first. Needs a C compiler.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq libjemalloc2=5.3.0-1 2>/dev/null
dpkg -x ./*.deb .
jemalloc=$(echo "$dir"/usr/lib/*/libjemalloc.so.2)
cat >count.c <<'C'
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
int seen;
int pthread_create(pthread_t *t, const pthread_attr_t *attr, void *(*f)(void *), void *arg)
{
	seen++;
	return ((__typeof__(&pthread_create))dlsym(RTLD_NEXT, "pthread_create"))(t, attr, f, arg);
}
C
cat >main.c <<'C'
#define _GNU_SOURCE
#include <dlfcn.h>
#include <glob.h>
#include <stdbool.h>
#include <stdio.h>
int mallctl(const char *, void *, size_t *, void *, size_t);
int main(void)
{
	glob_t threads;
	mallctl("background_thread", NULL, NULL, &(bool){true}, sizeof(bool));
	glob("/proc/self/task/*", 0, NULL, &threads);
	printf("%d of %zu threads", *(int *)dlsym(RTLD_DEFAULT, "seen"), threads.gl_pathc - 1);
}
C
cc -shared -fPIC -o count.so count.c
cc -o main main.c "$jemalloc" -Wl,-rpath,"${jemalloc%/*}"
seen="after: $(LD_PRELOAD=./count.so ./main), before: $(LD_PRELOAD=$jemalloc:./count.so ./main)"
echo "$seen"
[ "$seen" = "after: 0 of 1 threads, before: 1 of 1 threads" ]

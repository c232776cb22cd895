// The machine. Every copy sees one processor, the same host name, and neither /proc nor /sys.
#include "shim.h"

#include <sched.h>
#include <sys/sysinfo.h>

static bool has_prefix(const char *s, const char *prefix)
{
	return strncmp(s, prefix, strlen(prefix)) == 0;
}

static bool is_random(const char *path)
{
	return strcmp(path, "/dev/urandom") == 0 || strcmp(path, "/dev/random") == 0;
}

// /proc/self/cwd is a name for the private directory that is the same at all copies.
static bool is_hidden(const char *path)
{
	return has_prefix(path, "/sys/") ||
	       (has_prefix(path, "/proc/") && !has_prefix(path, "/proc/self/cwd") && !has_prefix(path, "/proc/self/fd/"));
}

static int open_file(int dir, const char *path, int flags, va_list args)
{
	mode_t mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(args, mode_t) : 0;
	if (is_random(path))
		return file_install(file_new(RANDOM, false));
	return is_hidden(path) ? fail(ENOENT) : REAL(openat)(dir, path, flags, mode);
}

EXPORT int open(const char *path, int flags, ...)
{
	va_list args;
	va_start(args, flags);
	int fd = open_file(AT_FDCWD, path, flags, args);
	va_end(args);
	return fd;
}
ALIAS(open64, open);
ALIAS(__open_2, open);
ALIAS(__open64_2, open);

EXPORT int openat(int dir, const char *path, int flags, ...)
{
	va_list args;
	va_start(args, flags);
	int fd = open_file(dir, path, flags, args);
	va_end(args);
	return fd;
}
ALIAS(openat64, openat);

static ssize_t read_random(void *, char *buffer, size_t size)
{
	random_fill(buffer, size);
	return size;
}

EXPORT FILE *fopen(const char *path, const char *mode)
{
	if (is_random(path))
		return fopencookie(NULL, mode, (cookie_io_functions_t){.read = read_random});
	if (is_hidden(path)) {
		errno = ENOENT;
		return NULL;
	}
	return REAL(fopen)(path, mode);
}
ALIAS(fopen64, fopen);

EXPORT int gethostname(char *name, size_t size)
{
	snprintf(name, size, "localhost");
	return 0;
}

EXPORT long sysconf(int name)
{
	return name == _SC_NPROCESSORS_CONF || name == _SC_NPROCESSORS_ONLN ? 1 : REAL(sysconf)(name);
}

EXPORT int get_nprocs(void)
{
	return 1;
}
ALIAS(get_nprocs_conf, get_nprocs);

EXPORT int sched_getcpu(void)
{
	return 0;
}

EXPORT int sched_getaffinity(pid_t, size_t size, cpu_set_t *set)
{
	CPU_ZERO_S(size, set);
	CPU_SET_S(0, size, set);
	return 0;
}
ALIAS(pthread_getaffinity_np, sched_getaffinity);

EXPORT int sched_setaffinity(pid_t, size_t, const cpu_set_t *)
{
	return 0;
}
ALIAS(pthread_setaffinity_np, sched_setaffinity);

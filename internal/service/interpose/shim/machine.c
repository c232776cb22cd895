// The machine. Every copy sees one processor, the same host name, the same name for its directory,
// and neither /proc nor /sys.
#include "shim.h"

#include <sched.h>
#include <sys/sysinfo.h>

static bool is_random(const char *path)
{
	return strcmp(path, "/dev/urandom") == 0 || strcmp(path, "/dev/random") == 0;
}

static bool is_hidden(const char *path)
{
	return has_prefix(path, "/sys/") || (has_prefix(path, "/proc/") && !has_prefix(path, "/proc/self/fd/"));
}

// A snapshot has only the private directory, so a confined server must not keep data elsewhere. It
// may append to logs.
static bool escapes(const char *path, int flags)
{
	bool outside = path[0] == '/' && !has_prefix(path, PRIVATE_DIR) && strcmp(path, "/dev/null") != 0;
	return mode & MODE_CONFINED && (flags & O_ACCMODE) != O_RDONLY && !(flags & O_APPEND) &&
	       (outside || has_prefix(path, "../") || strstr(path, "/../"));
}

// privatize replaces the real path of the private directory by PRIVATE_DIR, in a buffer of PATH_MAX
// bytes. A server that remembered the real one would use another copy's files after a checkpoint.
char *privatize(char *path)
{
	char dir[PATH_MAX];
	long n = SYS(readlinkat, AT_FDCWD, PRIVATE_DIR, dir, sizeof dir);
	if (n > 0 && strncmp(path, dir, n) == 0 && (path[n] == '/' || path[n] == 0)) {
		strcpy(dir, path + n);
		snprintf(path, PATH_MAX, PRIVATE_DIR "%.4000s", dir);
	}
	return path;
}

// deliver_path returns a resolved path in the caller's buffer, or in a new one if that is NULL.
static char *deliver_path(char *path, char *buffer, size_t size)
{
	if (!path)
		return NULL;
	privatize(path);
	if (!buffer)
		return strdup(path);
	if (strlen(path) >= size) {
		errno = ERANGE;
		return NULL;
	}
	return strcpy(buffer, path);
}

EXPORT char *getcwd(char *buffer, size_t size)
{
	char path[PATH_MAX];
	return deliver_path(REAL(getcwd)(path, sizeof path), buffer, size);
}
ALIAS(__getcwd_chk, getcwd);

EXPORT char *realpath(const char *name, char *buffer)
{
	char path[PATH_MAX];
	return deliver_path(REAL(realpath)(name, path), buffer, PATH_MAX);
}
ALIAS(__realpath_chk, realpath);

// The private directory is emptied at each start, so it need not reach the disk.
EXPORT int fsync(int)
{
	return 0;
}
ALIAS(fdatasync, fsync);

static int open_file(int dir, const char *path, int flags, va_list args)
{
	mode_t permissions = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(args, mode_t) : 0;
	if (is_random(path))
		return file_install(file_new(RANDOM, false));
	if (is_hidden(path) || escapes(path, flags))
		return fail(is_hidden(path) ? ENOENT : EROFS);
	if (flags & O_PATH) // MariaDB walks paths without following links, and PRIVATE_DIR has two
		flags &= ~O_NOFOLLOW;
	return REAL(openat)(dir, path, flags, permissions);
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

EXPORT FILE *fopen(const char *path, const char *how)
{
	if (is_random(path))
		return fopencookie(NULL, how, (cookie_io_functions_t){.read = read_random});
	if (is_hidden(path)) {
		errno = ENOENT;
		return NULL;
	}
	return REAL(fopen)(path, how);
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

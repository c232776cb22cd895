// The attributes of files. Their times and allocated sizes differ between copies, and MariaDB shows
// them in SHOW TABLE STATUS. Other servers get the real ones, by which they notice changes.
#include "shim.h"

#include <sys/stat.h>

static struct timespec file_time; // zero if the attributes are real

// freeze_file_times gives every file the current time from now on.
void freeze_file_times(void)
{
	file_time.tv_sec = now / SECOND;
}

static int adjust(int result, struct stat *s)
{
	if (result == 0 && file_time.tv_sec != 0) {
		s->st_atim = s->st_mtim = s->st_ctim = file_time;
		s->st_blocks = (s->st_size + 511) / 512;
	}
	return result;
}

EXPORT int stat(const char *path, struct stat *s)
{
	return adjust(REAL(stat)(path, s), s);
}
ALIAS(stat64, stat);

EXPORT int lstat(const char *path, struct stat *s)
{
	return adjust(REAL(lstat)(path, s), s);
}
ALIAS(lstat64, lstat);

EXPORT int fstat(int fd, struct stat *s)
{
	return adjust(REAL(fstat)(fd, s), s);
}
ALIAS(fstat64, fstat);

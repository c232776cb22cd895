// Preloaded into LTP's cases. Many of them format a device and mount it, or mount a tmpfs to get a
// read-only filesystem. They get a bind mount of the directory $DFS_LTP_DEVICE instead, so that they
// test the filesystem of that directory.
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

int mount(const char *source, const char *target, const char *type, unsigned long flags, const void *data)
{
	if (type == NULL || (flags & (MS_BIND | MS_MOVE | MS_PRIVATE | MS_SHARED | MS_SLAVE)))
		return syscall(SYS_mount, source, target, type, flags, data);
	if (strcmp(type, "fuse") != 0 && strcmp(type, "tmpfs") != 0) {
		fprintf(stderr, "the case mounts another filesystem: %s\n", type);
		return syscall(SYS_mount, source, target, type, flags, data);
	}
	if (!(flags & MS_REMOUNT) && syscall(SYS_mount, getenv("DFS_LTP_DEVICE"), target, NULL, MS_BIND, NULL) != 0)
		return -1;
	if (!(flags & MS_REMOUNT) && strcmp(type, "tmpfs") == 0 && chmod(target, 01777) != 0) // as a new tmpfs has
		return -1;
	return syscall(SYS_mount, NULL, target, NULL, flags | MS_REMOUNT | MS_BIND, NULL);
}

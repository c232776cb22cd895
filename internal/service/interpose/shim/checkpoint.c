// Checkpoints. The server has no real sockets, timers or children, so nearly all of its state is in
// its memory, connections and blocked threads included. This file writes the rest to the image too,
// and gives it back to the kernel of a process into which the loader has mapped the memory.
#include "shim.h"

#include "image.h"

#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>

#define PAGE 4096

struct descriptor {
	enum { CLOSED, LOG, NAMED, REMOVED } kind;
	int fd, flags, close_on_exec;
	off_t offset;
	char path[PATH_MAX];
};

// The rest of what the kernel knows of the process. It travels as part of the memory.
static struct {
	struct prctl_mm_map layout;
	uint64_t actions[NSIG][4]; // as rt_sigaction(2) takes them
	char name[16], directory[PATH_MAX];
	mode_t umask;
	uid_t user;
	gid_t group;
} process;

static uid_t first_user;

__attribute__((constructor)) static void note_user(void)
{
	first_user = geteuid();
}

static bool put(int image, const void *data, size_t size)
{
	for (long n; size > 0; data = (const char *)data + n, size -= n)
		if ((n = SYS(write, image, data, size)) <= 0)
			return false;
	return true;
}

static bool copy(int to, int from, size_t size)
{
	for (long n; size > 0; size -= n)
		if ((n = SYS(sendfile, to, from, NULL, size)) <= 0)
			return false;
	return true;
}

// refuse writes to the server's log why there can be no image, and fails.
static bool refuse(const char *why, const char *path)
{
	char line[PATH_MAX + 200];
	put(STDERR_FILENO, line, snprintf(line, sizeof line, "dfs: %s: %s\n", why, path));
	return !fail(EOPNOTSUPP);
}

static bool save_descriptor(int image, int fd)
{
	struct descriptor d = {.fd = fd, .flags = SYS(fcntl, fd, F_GETFL), .close_on_exec = SYS(fcntl, fd, F_GETFD)};
	struct stat s = {0};
	char link[32];
	snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	if (d.flags >= 0) {
		if (SYS(fstat, fd, &s) < 0 || SYS(readlinkat, AT_FDCWD, link, d.path, sizeof d.path - 1) < 0)
			return false;
		d.kind = S_ISFIFO(s.st_mode) ? LOG : s.st_nlink == 0 ? REMOVED : NAMED; // other pipes are emulated
		d.offset = lseek(fd, 0, SEEK_CUR);
	}
	bool changes = S_ISREG(s.st_mode) && (d.flags & O_ACCMODE) != O_RDONLY && !(d.flags & O_APPEND);
	if (d.kind == NAMED && !has_prefix(privatize(d.path), PRIVATE_DIR) && (changes || d.path[0] != '/'))
		return refuse("a snapshot cannot include a file that the server has open", d.path);

	size_t contents = d.kind == REMOVED && S_ISREG(s.st_mode) ? s.st_size : 0;
	if (!put(image, &(struct part){.kind = PART_DESCRIPTOR, .size = sizeof d + contents}, sizeof(struct part)) ||
	    !put(image, &d, sizeof d))
		return false;
	if (contents == 0)
		return true;
	int reader = SYS(openat, AT_FDCWD, link, O_RDONLY);
	bool copied = reader >= 0 && copy(image, reader, contents);
	SYS(close, reader);
	return copied;
}

// save_descriptors runs in the server, because a child would share the offsets of its files. The
// standard descriptors come last, so that the log is still there when the others are restored.
bool save_descriptors(int image)
{
	for (int fd = max_files - 1; fd >= 0; fd--) {
		bool real = fd != image && (fd < FD_INPUT || fd >= FD_FIRST_FREE) && !file_of(fd);
		if (real && (fd < FD_INPUT || SYS(fcntl, fd, F_GETFD) >= 0) && !save_descriptor(image, fd))
			return false;
	}
	return true;
}

static void place(int opened, int fd, bool close_on_exec)
{
	if (opened != fd && (SYS(dup3, opened, fd, 0) < 0 || SYS(close, opened) < 0))
		die("cannot restore a descriptor of the server");
	SYS(fcntl, fd, F_SETFD, close_on_exec ? FD_CLOEXEC : 0);
}

static int reopen(const struct descriptor *d, size_t contents)
{
	if (d->kind == LOG)
		return d->fd < FD_INPUT ? d->fd : SYS(dup, STDERR_FILENO);
	if (d->kind == NAMED)
		return SYS(openat, AT_FDCWD, d->path, d->flags | (d->flags & O_APPEND ? O_CREAT : 0), 0600);
	int fd = SYS(openat, FD_DIRECTORY, ".removed", O_RDWR | O_CREAT | O_EXCL, 0600);
	bool filled = fd >= 0 && unlinkat(FD_DIRECTORY, ".removed", 0) == 0 && copy(fd, FD_IMAGE, contents);
	return filled && SYS(fcntl, fd, F_SETFL, d->flags & O_APPEND) == 0 ? fd : -1;
}

static void restore_descriptors(void)
{
	struct part p;
	struct descriptor d;
	lseek(FD_IMAGE, 0, SEEK_SET);
	while (SYS(read, FD_IMAGE, &p, sizeof p) == sizeof p && p.kind == PART_DESCRIPTOR) {
		if (SYS(read, FD_IMAGE, &d, sizeof d) != sizeof d)
			die("cannot read the image");
		if (d.kind == CLOSED) {
			SYS(close, d.fd);
			continue;
		}
		int opened = reopen(&d, p.size - sizeof d);
		if (opened < 0 && !refuse("cannot open a file that the server had open", d.path))
			_exit(125);
		place(opened, d.fd, d.close_on_exec);
		lseek(d.fd, d.offset, SEEK_SET);
	}
	for (int fd = 0; fd < max_files; fd++)
		if (file_of(fd))
			place(open_placeholder(), fd, true);
	place(REAL(open)("/dev/null", O_RDWR), FD_IMAGE, true); // frees the space of the image
}

// complete_restore is what the loader calls once it has mapped the memory.
static _Noreturn void complete_restore(void)
{
	if (prctl(PR_SET_MM, PR_SET_MM_MAP, &process.layout, sizeof process.layout, 0) < 0)
		die("this kernel lacks CONFIG_CHECKPOINT_RESTORE");
	prctl(PR_SET_NAME, process.name);
	umask(process.umask);
	limit_files();
	if (chdir(process.directory) < 0)
		die("cannot enter the server's working directory");
	for (int number = 1; number < NSIG; number++)
		SYS(rt_sigaction, number, process.actions[number], NULL, sizeof(uint64_t));
	if (mode & MODE_STRICT)
		trap_cycle_counter();
	restore_descriptors();
	report_in();

	bool dropped_privileges = process.user != first_user;
	first_user = geteuid();
	if (dropped_privileges && first_user == 0 &&
	    (SYS(setgroups, 0, NULL) < 0 || SYS(setgid, process.group) < 0 || SYS(setuid, process.user) < 0))
		die("cannot become the server's user");
	thaw_threads();
}

// read_line returns the next line of a file in /proc, or NULL at its end.
static char *read_line(int fd)
{
	static char line[PATH_MAX + 200];
	for (size_t n = 0; n < sizeof line && SYS(read, fd, line + n, 1) == 1; n++) {
		if (line[n] == '\n') {
			line[n] = 0;
			return line;
		}
	}
	return NULL;
}

// save_layout reads the addresses of the heap, the stack and the arguments. See proc_pid_stat(5).
static bool save_layout(void)
{
	uint64_t field[52];
	char *text = read_line(SYS(openat, AT_FDCWD, "/proc/self/stat", O_RDONLY));
	if (!text || !(text = strrchr(text, ')')))
		return false;
	text += strlen(") S");
	for (int i = 4; i < 52; i++)
		field[i] = strtoull(text, &text, 10);
	process.layout = (struct prctl_mm_map){
		.start_code = field[26], .end_code = field[27], .start_stack = field[28], .start_data = field[45],
		.end_data = field[46], .start_brk = field[47], .brk = SYS(brk, 0), .arg_start = field[48],
		.arg_end = field[49], .env_start = field[50], .env_end = field[51], .exe_fd = -1};
	return true;
}

static bool save_process(void)
{
	for (int number = 1; number < NSIG; number++)
		SYS(rt_sigaction, number, NULL, process.actions[number], sizeof(uint64_t));
	prctl(PR_GET_NAME, process.name);
	process.umask = umask(0);
	process.user = geteuid();
	process.group = getegid();
	return getcwd(process.directory, sizeof process.directory) && save_layout();
}

static bool is_zero(uint64_t page)
{
	static const char zeros[PAGE];
	return memcmp((void *)page, zeros, PAGE) == 0;
}

static bool save_contents(int image, uint64_t at, uint64_t end)
{
	for (uint64_t from; at < end;) {
		while (at < end && is_zero(at))
			at += PAGE;
		for (from = at; at < end && !is_zero(at);)
			at += PAGE;
		struct part p = {PART_DATA, 0, from, at - from};
		if (p.size > 0 && (!put(image, &p, sizeof p) || !put(image, (void *)from, p.size)))
			return false;
	}
	return true;
}

// save_mapping saves what a line of proc_pid_maps(5) describes. The kernel's data for the vDSO
// becomes zeros, which makes the saved vDSO use system calls under any kernel.
static bool save_mapping(int image, char *line)
{
	char *text, path[PATH_MAX];
	uint64_t start = strtoull(line, &text, 16), end = strtoull(text + 1, &text, 16);
	const char *rights = text + 1, *name = text + strcspn(text, "/[");
	if ((start >= LOADER_START && start < LOADER_END) || strcmp(name, "[vsyscall]") == 0)
		return true;
	snprintf(path, sizeof path, "%s", name);
	if (rights[3] == 's' && (rights[1] == 'w' || has_prefix(privatize(path), PRIVATE_DIR)))
		return refuse("a snapshot cannot include memory that the server shares", name);

	int protection = (rights[0] == 'r') * PROT_READ | (rights[1] == 'w') * PROT_WRITE | (rights[2] == 'x') * PROT_EXEC;
	bool has_contents = protection & PROT_READ && !has_prefix(name, "[vvar");
	struct part p = {strcmp(name, "[stack]") == 0 ? PART_STACK : PART_MAP,
			 has_contents ? PROT_READ | PROT_WRITE : protection, start, end - start};
	return put(image, &p, sizeof p) && (!has_contents || save_contents(image, start, end)) &&
	       put(image, &(struct part){PART_PROTECT, protection, start, end - start}, sizeof p);
}

// save_memory runs in a child of the server. It exits with 0, or with the number of an error.
_Noreturn void save_memory(int image)
{
	int maps = SYS(openat, AT_FDCWD, "/proc/self/maps", O_RDONLY);
	bool ok = maps >= 0 && save_process();
	for (char *line; ok && (line = read_line(maps));)
		ok = save_mapping(image, line);
	struct part end = {PART_END, 0, (uint64_t)complete_restore, (uint64_t)__builtin_thread_pointer()};
	_exit(ok && put(image, &end, sizeof end) ? 0 : errno ?: EIO);
}

// What a child process does to the descriptors that it has inherited.
//
// Those descriptors are memory of the library, of which the child has only a copy. So the child also notes each
// change in a journal that it shares with its parent. The parent waits for the child's end anyway, and then
// repeats the changes on its own files. A file has the same address in both processes.
#include "shim.h"

#include <sys/mman.h>

// A child's writes fail once its journal is this long. The parent holds all of them in memory.
#define JOURNAL_SIZE (256 << 20)

struct journal {
	size_t used; // bytes of complete entries
	char entries[];
};

struct entry {
	enum action action;
	struct file *file;
	size_t size; // for WROTE, that many bytes follow
};

int generation;
static struct journal *own; // of this process, if it is a child

bool inherited(const struct file *f)
{
	return f->generation < generation;
}

// journal_new returns a journal for the next child, or NULL if the server has no free descriptor.
struct journal *journal_new(void)
{
	int fd = memfd_create("journal", MFD_CLOEXEC); // unlike anonymous memory, it reserves nothing
	if (fd < 0 && errno == EMFILE)
		return NULL;
	void *j = MAP_FAILED;
	if (fd >= 0 && ftruncate(fd, JOURNAL_SIZE) == 0)
		j = REAL(mmap)(NULL, JOURNAL_SIZE, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	if (j == MAP_FAILED)
		die("cannot share memory with a child process"); // as in fork
	REAL(close)(fd);
	return j;
}

// journal_begin makes this process the child that writes j.
void journal_begin(struct journal *j)
{
	own = j;
	generation++;
}

// journal_room returns how many bytes this process may still write to inherited files.
size_t journal_room(void)
{
	size_t left = JOURNAL_SIZE - sizeof *own - own->used;
	size_t reserve = 1 << 20; // for the entries without data, which cannot fail
	return left > reserve ? left - reserve : 0;
}

// journal_add notes a change of f, if f is inherited. For WROTE, iov has the bytes, after the first skip.
void journal_add(enum action action, struct file *f, const struct iovec *iov, size_t skip, size_t size)
{
	if (!inherited(f))
		return;
	struct entry e = {action, f, size};
	size_t data = action == WROTE ? size : 0;
	if (sizeof e + data > JOURNAL_SIZE - sizeof *own - own->used)
		die("a child process has made too many calls on its parent's descriptors");
	char *to = mempcpy(own->entries + own->used, &e, sizeof e);
	for (; data > 0; iov++) {
		size_t from = MIN(skip, iov->iov_len), n = MIN(data, iov->iov_len - from);
		to = mempcpy(to, (char *)iov->iov_base + from, n);
		skip -= from;
		data -= n;
	}
	own->used = to - own->entries;
}

// journal_replay repeats the changes of a child that has ended, and frees j. If the child has read a pipe to
// its end, it returns the writing end of that pipe, unless the parent has closed it too.
struct file *journal_replay(struct journal *j)
{
	struct file *awaited = NULL;
	for (size_t at = 0; at < j->used;) {
		struct entry e;
		memcpy(&e, j->entries + at, sizeof e);
		at += sizeof e;
		struct file *f = e.file;
		switch (e.action) {
		case WROTE:
			if (file_write(f, &(struct iovec){j->entries + at, e.size}, 1, MSG_DONTWAIT) != (ssize_t)e.size)
				die("cannot pass on what a child process has written");
			at += e.size;
			break;
		case CONSUMED:
			file_consume(f, e.size);
			break;
		case SHUT:
			shutdown_file(f, e.size);
			break;
		case SAW_END:
			if (inherited(f)) {
				journal_add(SAW_END, f, NULL, 0, 0);
			} else if (f->peer && !f->peer->shut) {
				f->peer->reader_gone = true;
				awaited = f->peer;
			}
		}
	}
	munmap(j, JOURNAL_SIZE);
	return awaited;
}

// Time slices. A thread that computes for long must let the step end, or no timer could fire and no
// other client be served. It must do so at the same instruction in every copy, which rules out a
// timer signal, and virtual machines rarely offer a counter of instructions. So the unit of work is
// a call of a C++ virtual function, of which every loop in MariaDB makes some: each entry of the
// executable's virtual tables is redirected to a thunk that counts. Functions that work on many bytes
// count in proportion, and so does a lock, on which some loops spin.
#include "shim.h"

#include <link.h>
#include <sys/mman.h>

static int32_t uncounted;
int32_t *calls_left = &uncounted;

// count_lock follows the release of a lock. A thread that spins on one waits for another thread, which
// must get its turn long before the slice ends.
void count_lock(void)
{
	static unsigned locks;
	if (calls_left == &uncounted || !preemptible())
		return;
	if (--*calls_left < 0)
		preempt();
	else if (++locks % 1024 == 0)
		yield();
}

#ifdef __x86_64__

#define PAGE 4096UL
#define THUNK_SIZE 24

// The thunks lie just below the executable, within the reach of relative jumps. This precedes them,
// in a page of its own.
struct shared {
	int32_t calls_left;
	void (*end_slice)(void);
};

// end_slice calls preempt, and preserves the registers that pass arguments.
void end_slice(void);
__asm__(".text\n"
	".hidden end_slice\n"
	".globl end_slice\n"
	"end_slice:\n"
	".irp r, rax, rdi, rsi, rdx, rcx, r8, r9, r10\n push %\\r\n.endr\n"
	"sub $128, %rsp\n"
	".irp n, 0, 1, 2, 3, 4, 5, 6, 7\n movups %xmm\\n, 16*\\n(%rsp)\n.endr\n"
	"call preempt\n"
	".irp n, 0, 1, 2, 3, 4, 5, 6, 7\n movups 16*\\n(%rsp), %xmm\\n\n.endr\n"
	"add $128, %rsp\n"
	".irp r, r10, r9, r8, rcx, rdx, rsi, rdi, rax\n pop %\\r\n.endr\n"
	"ret\n");

struct range {
	uintptr_t start, end;
};

static struct {
	uintptr_t start;
	struct range code, tables;
	uintptr_t class_kinds[3]; // the first words of the three kinds of std::type_info for a class
} executable;

static bool contains(struct range r, uintptr_t address)
{
	return address >= r.start && address < r.end;
}

static int find_ranges(struct dl_phdr_info *object, size_t, void *)
{
	for (const ElfW(Phdr) *p = object->dlpi_phdr; p < object->dlpi_phdr + object->dlpi_phnum; p++) {
		struct range r = {object->dlpi_addr + p->p_vaddr, object->dlpi_addr + p->p_vaddr + p->p_memsz};
		if (p->p_type == PT_LOAD && !executable.start)
			executable.start = r.start & -PAGE;
		if (p->p_type == PT_LOAD && p->p_flags & PF_X)
			executable.code = r;
		if (p->p_type == PT_GNU_RELRO)
			executable.tables = r;
	}
	return 1; // the first object is the executable
}

// In the Itanium C++ ABI, the entries of a virtual table follow a pointer to the type of its class.
static bool is_class(uintptr_t word)
{
	if (!contains(executable.tables, word) || word % sizeof word != 0)
		return false;
	uintptr_t kind = *(uintptr_t *)word, *kinds = executable.class_kinds;
	return kind == kinds[0] || kind == kinds[1] || kind == kinds[2];
}

// put_instruction appends an instruction that ends with the distance to an address.
static uint8_t *put_instruction(uint8_t *at, const char *opcode, const void *address)
{
	at = mempcpy(at, opcode, strlen(opcode));
	int32_t distance = (const uint8_t *)address - (at + sizeof distance);
	return mempcpy(at, &distance, sizeof distance);
}

static void put_thunk(uint8_t *at, struct shared *shared, const void *function)
{
	at = put_instruction(at, "\xff\x0d", &shared->calls_left); // dec
	at = put_instruction(at, "\x0f\x89", function);            // jns
	at = put_instruction(at, "\xff\x15", &shared->end_slice);  // call
	put_instruction(at, "\xe9", function);                     // jmp
}

// redirect returns the number of entries, and gives each a thunk unless shared is NULL.
static size_t redirect(struct shared *shared)
{
	size_t n = 0;
	bool in_table = false;
	uintptr_t *first = (uintptr_t *)(executable.tables.start & -8);
	for (uintptr_t *word = first; (uintptr_t)word < executable.tables.end; word++) {
		if (!in_table || !contains(executable.code, *word)) {
			in_table = is_class(*word);
			continue;
		}
		if (shared) {
			uint8_t *thunk = (uint8_t *)shared + PAGE + n * THUNK_SIZE;
			put_thunk(thunk, shared, (void *)*word);
			*word = (uintptr_t)thunk;
		}
		n++;
	}
	return n;
}

// These functions have a size as their third argument. They never end the slice themselves, because
// their callers may hold locks of the C library.
#define BULK(X) X(memcpy) X(memmove) X(memset) X(EVP_DigestUpdate) X(SHA256_Update) X(SHA512_Update)

#define DEFINE_COUNTED(name)                                                                       \
	static long (*real_##name)(long, long, long);                                              \
	static long counted_##name(long a, long b, long size)                                      \
	{                                                                                          \
		*calls_left = MAX(*calls_left - 1 - (long)((unsigned long)size / 64), -1);         \
		return real_##name(a, b, size);                                                    \
	}
BULK(DEFINE_COUNTED)

// redirect_import replaces a function in the executable's global offset table, and returns it.
static void *redirect_import(const char *name, void *replacement)
{
	void *function = dlsym(RTLD_DEFAULT, name);
	for (void **word = (void **)(executable.tables.start & -8); (uintptr_t)word < executable.tables.end; word++)
		if (function && *word == function)
			*word = replacement;
	return function;
}

// count_calls installs the thunks. It does nothing if there is no room for them, as below an
// executable that is not position-independent.
void count_calls(void)
{
	const char *kinds[] = {"_ZTVN10__cxxabiv117__class_type_infoE", "_ZTVN10__cxxabiv120__si_class_type_infoE",
			       "_ZTVN10__cxxabiv121__vmi_class_type_infoE"};
	for (int i = 0; i < 3; i++)
		executable.class_kinds[i] = (uintptr_t)dlsym(RTLD_DEFAULT, kinds[i]) + 2 * sizeof(void *);
	dl_iterate_phdr(find_ranges, NULL);
	size_t size = (redirect(NULL) * THUNK_SIZE + PAGE - 1) & -PAGE;
	struct shared *shared = REAL(mmap)((void *)(executable.start - PAGE - size), PAGE + size, PROT_READ | PROT_WRITE,
					   MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED_NOREPLACE, -1, 0);
	if (shared == MAP_FAILED && executable.start > UINT32_MAX)
		die("out of memory");
	if (shared == MAP_FAILED)
		return;
	*shared = (struct shared){INT32_MAX, end_slice};
	calls_left = &shared->calls_left;

	void *tables = (void *)(executable.tables.start & -PAGE);
	size_t protected = (executable.tables.end & -PAGE) - (uintptr_t)tables;
	if (mprotect(tables, protected, PROT_READ | PROT_WRITE) < 0)
		die("cannot change the server's virtual tables");
	redirect(shared);
#define REDIRECT(name) real_##name = redirect_import(#name, counted_##name);
	BULK(REDIRECT)
	dlerror(); // frees the message of a missing function now, and not at a moment that differs between copies
	if (mprotect(tables, protected, PROT_READ) < 0 || mprotect((char *)shared + PAGE, size, PROT_READ | PROT_EXEC) < 0)
		die("cannot create executable memory");
}
#else
void count_calls(void)
{
}
#endif

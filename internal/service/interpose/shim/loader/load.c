// The loader replaces its own address space by an image (image.h), and continues in the library
// that the image contains. It uses no C library, because it unmaps all but its own code and stack.
#include "../image.h"

#include <asm/prctl.h>
#include <linux/mman.h>
#include <sys/syscall.h>

#define USER_END 0x7ffffffff000ULL

__attribute__((used, aligned(16))) static char stack[256 << 10];

__asm__(".globl _start\n"
	"_start: lea stack + (256 << 10)(%rip), %rsp\n"
	"call load\n");

static long sys(long number, uint64_t a, uint64_t b, uint64_t c, uint64_t d)
{
	register long r10 __asm__("r10") = d, r8 __asm__("r8") = -1, r9 __asm__("r9") = 0; // the last two for mmap
	__asm__ volatile("syscall"
			 : "+a"(number)
			 : "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9)
			 : "rcx", "r11", "memory");
	return number;
}

#define CHECK(ok, why)                                                                             \
	do {                                                                                       \
		if (!(ok)) {                                                                       \
			sys(SYS_write, 2, (uint64_t)"dfs: " why "\n", sizeof why + 5, 0);          \
			sys(SYS_exit_group, 125, 0, 0, 0);                                         \
		}                                                                                  \
	} while (0)

static void read_image(uint64_t address, uint64_t size)
{
	for (long n; size > 0; address += n, size -= n)
		CHECK((n = sys(SYS_read, FD_IMAGE, address, size, 0)) > 0, "cannot read the image");
}

__attribute__((used)) static void load(void)
{
	CHECK(sys(SYS_munmap, 0, LOADER_START, 0, 0) == 0 && sys(SYS_munmap, LOADER_END, USER_END - LOADER_END, 0, 0) == 0,
	      "cannot empty the address space");
	for (struct part p = {0};;) {
		read_image((uint64_t)&p, sizeof p);
		int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_FIXED_NOREPLACE;
		switch (p.kind) {
		case PART_DESCRIPTOR:
			sys(SYS_lseek, FD_IMAGE, p.size, 1 /* SEEK_CUR */, 0);
			break;
		case PART_MAP:
		case PART_STACK:
			flags |= p.kind == PART_STACK ? MAP_GROWSDOWN : 0;
			CHECK(sys(SYS_mmap, p.address, p.size, p.protection, flags) == (long)p.address, "out of memory");
			break;
		case PART_DATA:
			read_image(p.address, p.size);
			break;
		case PART_PROTECT:
			CHECK(sys(SYS_mprotect, p.address, p.size, p.protection, 0) == 0, "cannot create executable memory");
			break;
		default:
			CHECK(p.kind == PART_END, "the image is malformed");
			sys(SYS_arch_prctl, ARCH_SET_FS, p.size, 0, 0);
			((void (*)(void))p.address)();
		}
	}
}

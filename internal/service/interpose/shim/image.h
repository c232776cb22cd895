// The image of a server, which checkpoint.c writes and loader/load.c maps into an empty process.
//
// An image is a sequence of parts, each followed by size bytes if it has data. It begins with the
// descriptors, continues with the memory, and ends with PART_END. It includes the server's code, so
// it does not depend on the files that are installed. A change of this format raises order.Format.
#include <stdint.h>

enum part_kind {
	PART_DESCRIPTOR = 1, // data: a struct descriptor, and the contents if the file has been removed
	PART_MAP,            // a range of memory that is filled with zeros
	PART_STACK,          // likewise, and it grows down
	PART_DATA,           // data: the contents of a range of memory
	PART_PROTECT,        // the final protection of a range
	PART_END,            // address is a function that completes the restore, and size its thread pointer
};

struct part {
	uint32_t kind, protection;
	uint64_t address, size;
};

// The loader occupies this range, which no server uses. shim/build links it there.
#define LOADER_START (1ULL << 42)
#define LOADER_END (LOADER_START + (1ULL << 30))

#define FD_IMAGE 6

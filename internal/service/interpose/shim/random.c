// Randomness: the ChaCha20 key stream (RFC 8439, with a 64-bit counter) of the seed. Servers derive
// hash keys and login challenges from it, so it must be unpredictable to their clients.
#include "shim.h"

#include <sys/random.h>

static uint32_t state[16], block[16];
static size_t unused; // bytes at the end of block

void random_start(const uint8_t seed[32])
{
	memcpy(state, "expand 32-byte k", 16);
	memcpy(state + 4, seed, 32);
}

static void mix(int sum, int addend, int target, int bits)
{
	block[sum] += block[addend];
	uint32_t x = block[target] ^ block[sum];
	block[target] = x << bits | x >> (32 - bits);
}

static void quarter_round(int a, int b, int c, int d)
{
	mix(a, b, d, 16);
	mix(c, d, b, 12);
	mix(a, b, d, 8);
	mix(c, d, b, 7);
}

static void next_block(void)
{
	memcpy(block, state, sizeof block);
	for (int round = 0; round < 20; round++) {
		int slant = round % 2; // columns, then diagonals
		for (int i = 0; i < 4; i++)
			quarter_round(i, 4 + (i + slant) % 4, 8 + (i + 2 * slant) % 4, 12 + (i + 3 * slant) % 4);
	}
	for (int i = 0; i < 16; i++)
		block[i] += state[i];
	if (++state[12] == 0)
		state[13]++;
	unused = sizeof block;
}

void random_fill(void *buffer, size_t size)
{
	start();
	while (size > 0) {
		if (unused == 0)
			next_block();
		size_t n = MIN(size, unused);
		memcpy(buffer, (char *)block + sizeof block - unused, n);
		buffer = (char *)buffer + n;
		size -= n;
		unused -= n;
	}
}

EXPORT ssize_t getrandom(void *buffer, size_t size, unsigned)
{
	random_fill(buffer, size);
	return size;
}

EXPORT int getentropy(void *buffer, size_t size)
{
	random_fill(buffer, size);
	return 0;
}

EXPORT void arc4random_buf(void *buffer, size_t size)
{
	random_fill(buffer, size);
}

EXPORT uint32_t arc4random(void)
{
	uint32_t x;
	random_fill(&x, sizeof x);
	return x;
}

EXPORT uint32_t arc4random_uniform(uint32_t bound)
{
	uint64_t x; // the bias is below 2^-32
	random_fill(&x, sizeof x);
	return bound ? x % bound : 0;
}

// OpenSSL mixes the cycle counter and addresses into its generator, so it is replaced as a whole.

EXPORT int RAND_bytes(unsigned char *buffer, int size)
{
	random_fill(buffer, MAX(size, 0));
	return 1;
}
ALIAS(RAND_priv_bytes, RAND_bytes);

EXPORT int RAND_bytes_ex(void *, unsigned char *buffer, size_t size, unsigned)
{
	random_fill(buffer, size);
	return 1;
}
ALIAS(RAND_priv_bytes_ex, RAND_bytes_ex);

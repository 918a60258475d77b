/*
 * The checksum of a cached page. Every read of a page computes it, so it is NH, the inner hash of UMAC (RFC 4418),
 * which needs one multiplication per 8 bytes. Its key covers 256 bytes, and so stays in registers.
 *
 *   key       64 words: k[0] = 1, and k[i + 1] is the xorshift32 (13, 17, 5) of k[i] + 0x9e3779b9
 *   NH        of a stripe of 64 words w: the sum of (w[2i] + k[2i]) * (w[2i + 1] + k[2i + 1]). Words have 32 bits, and
 *             the additions in the parentheses are modulo 2^32.
 *   sum       begins at 0. For each of the page's 32 stripes, it becomes 5 * sum + NH, modulo 2^64.
 *   checksum  the XOR of the two halves of the sum, or 1 if that is 0
 *
 * pgdata/page-checksums.ts has the same function.
 */
#include <string.h>
#ifdef __x86_64__
#include <immintrin.h>
#endif

#include "../format.h"
#include "page-checksum.h"

#define WORDS 64
#define STRIPES (PAGE_SIZE_BYTES / 4 / WORDS)

static uint32_t key[WORDS] __attribute__((aligned(64)));

/* Enable vectorization explicitly, because gcc before 12 does not do it at -O2. */
#ifndef __clang__
__attribute__((optimize("tree-vectorize")))
#endif
static uint64_t
sum_portable(const uint8_t *page)
{
	typedef uint32_t __attribute__((aligned(1), may_alias)) word;
	const word *words = (const word *)page;
	uint64_t sum = 0;
	for (size_t stripe = 0; stripe < STRIPES; stripe++, words += WORDS) {
		sum *= 5;
		for (size_t i = 0; i < WORDS; i += 2)
			sum += (uint64_t)(words[i] + key[i]) * (words[i + 1] + key[i + 1]);
	}
	return sum;
}

#ifdef __x86_64__
__attribute__((target("avx2"))) static uint64_t sum_avx2(const uint8_t *page)
{
	const __m256i *words = (const __m256i *)page, *keys = (const __m256i *)key;
	__m256i sums = _mm256_setzero_si256();
	for (size_t stripe = 0; stripe < STRIPES; stripe++, words += WORDS / 8) {
		__m256i nh = _mm256_setzero_si256();
#pragma GCC unroll 8
		for (size_t i = 0; i < WORDS / 8; i++) {
			__m256i pairs = _mm256_add_epi32(_mm256_loadu_si256(&words[i]), keys[i]);
			nh = _mm256_add_epi64(nh, _mm256_mul_epu32(pairs, _mm256_shuffle_epi32(pairs, 0xb1)));
		}
		sums = _mm256_add_epi64(_mm256_add_epi64(sums, _mm256_slli_epi64(sums, 2)), nh);
	}
	uint64_t lanes[4];
	memcpy(lanes, &sums, sizeof lanes);
	return lanes[0] + lanes[1] + lanes[2] + lanes[3];
}
#endif

static uint64_t (*sum_of)(const uint8_t *page) = sum_portable;

void page_checksum_load(void)
{
	uint32_t word = 1;
	for (size_t i = 0; i < WORDS; i++) {
		key[i] = word;
		word += 0x9e3779b9u;
		word ^= word << 13;
		word ^= word >> 17;
		word ^= word << 5;
	}
#ifdef __x86_64__
	__builtin_cpu_init();
	if (__builtin_cpu_supports("avx2"))
		sum_of = sum_avx2;
#endif
}

uint32_t page_checksum(const void *page)
{
	uint64_t sum = sum_of(page);
	uint32_t checksum = (uint32_t)(sum ^ sum >> 32);
	return checksum == 0 ? 1 : checksum;
}

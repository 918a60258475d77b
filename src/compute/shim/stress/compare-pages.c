/*
 * A test program for hints.integration.test.ts. It runs `hints_only`, the shim's check for whether two versions of a
 * page differ only in hint bits, on the pages of files.
 *
 *   compare-pages FORK STORED WRITTEN   prints one character per page: = equal, h only hints added, X a real change
 *   compare-pages FORK STORED           flips each bit of the first page, and prints the bits that count as hints
 *   compare-pages remove STORED         runs `hints_remove_since` on each page: = unchanged, h edited, X rejected
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "../hints.h"

int main(int argc, char **argv)
{
	uint8_t stored[8192], written[8192];
	uint32_t fork = (uint32_t)atoi(argv[1]);
	FILE *before = fopen(argv[2], "r"), *after = argc > 3 ? fopen(argv[3], "r") : NULL;
	for (uint32_t block = 0; fread(stored, sizeof stored, 1, before) == 1; block++) {
		if (strcmp(argv[1], "remove") == 0) {
			bool is_valid = hints_remove_since(memcpy(written, stored, sizeof stored), block, 3);
			putchar(memcmp(stored, written, sizeof stored) != 0 ? 'h' : is_valid ? '=' : 'X');
			continue;
		}
		if (after == NULL) {
			memcpy(written, stored, sizeof stored);
			for (unsigned bit = 0; bit < 8 * sizeof stored; bit++) {
				written[bit / 8] ^= 1 << bit % 8;
				if (hints_only(stored, written, fork))
					printf("%u ", bit);
				written[bit / 8] ^= 1 << bit % 8;
			}
			break;
		}
		if (fread(written, sizeof written, 1, after) != 1)
			break;
		putchar(!hints_only(stored, written, fork) ? 'X' : memcmp(stored, written, sizeof stored) == 0 ? '=' : 'h');
	}
	return 0;
}

/*
 * For corruption.integration.test.ts.
 *
 *   read-file METHOD FROM TO    copies a file with the calls that METHOD names
 *   read-file checksums FROM    prints each page's checksum from the fastest and from the portable implementation
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <sys/sendfile.h>
#include <sys/uio.h>
#include <unistd.h>

#include "../pages/page-checksum.c"

static uint8_t bytes[16 * PAGE_SIZE_BYTES];

static int print_checksums(int from)
{
	while (read(from, bytes, PAGE_SIZE_BYTES) > 0) {
		page_checksum_load();
		printf("%u ", page_checksum(bytes));
		sum_of = sum_portable;
		printf("%u\n", page_checksum(bytes));
	}
	return 0;
}

static ssize_t read_some(const char *method, int from)
{
	if (strcmp(method, "unaligned") == 0)
		return read(from, bytes, 50000);
	if (strcmp(method, "vectors") != 0)
		return read(from, bytes, PAGE_SIZE_BYTES);
	struct iovec parts[] = {{bytes, PAGE_SIZE_BYTES}, {bytes + PAGE_SIZE_BYTES, sizeof bytes - PAGE_SIZE_BYTES}};
	return readv(from, parts, 2);
}

static ssize_t copy_some(const char *method, int from, int to)
{
	if (strcmp(method, "copy_file_range") == 0)
		return copy_file_range(from, NULL, to, NULL, 1 << 20, 0);
	if (strcmp(method, "sendfile") == 0)
		return sendfile(to, from, NULL, 1 << 20);
	ssize_t got = read_some(method, from);
	return got <= 0 ? got : write(to, bytes, (size_t)got);
}

static int copy_with_stdio(const char *path, int to)
{
	FILE *from = fopen(path, "r");
	for (size_t got; from != NULL && (got = fread(bytes, 1, sizeof bytes, from)) > 0;)
		if (write(to, bytes, got) < 0)
			return 1;
	return from == NULL || ferror(from);
}

int main(int argc, char **argv)
{
	int from = open(argv[2], O_RDONLY);
	if (argc == 3)
		return print_checksums(from);
	int to = open(argv[3], O_WRONLY | O_CREAT | O_TRUNC, 0600);
	if (strcmp(argv[1], "stdio") == 0)
		return copy_with_stdio(argv[2], to);
	if (strcmp(argv[1], "prefetched") == 0)
		posix_fadvise(from, 0, 0, POSIX_FADV_WILLNEED);
	ssize_t copied;
	while ((copied = copy_some(argv[1], from, to)) > 0)
		continue;
	return copied < 0;
}

/*
 * Stress test: many processes use one relation file through the shim, and verify every byte that they read.
 *
 *   stress <relative path> <blocks> <processes> <milliseconds> <seed> [<storage>]
 *
 * Run it in the data directory. Shared memory records what each page must contain: the pageserver's version 0, a
 * written version, or zeros. Locks mimic Postgres' buffer locks: reads and writes of one page exclude each other, and
 * truncation excludes everything. Read-ahead and prefetching ignore the locks, as in Postgres. The program detects a
 * fetched page that overwrites a written one, an old page after a truncation, a torn page and a zeroed page. It then
 * prints the problem and kills its whole process group.
 *
 * <storage> is the file from which the test pageserver serves pages. If it is given, each write goes there first, and
 * one process repeatedly grows the map and marks written pages clean. A file shorter than <blocks> grows during the
 * test.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define PAGE 8192
#define ZEROES UINT32_MAX
#define MAX_PIECES 16

struct shared {
	pthread_rwlock_t file; /* write-locked to truncate or replace the file */
	uint32_t replaced;     /* how many times the relation file has been replaced by a new file */
	uint32_t size;         /* file size in pages */
	uint64_t operations;
	struct {
		pthread_mutex_t lock;
		uint32_t version;
	} page[];
};

static struct shared *shared;
static const char *path;
static int storage = -1;
static uint32_t max_blocks;
static int fd = -1;
static uint32_t fd_of = UINT32_MAX;
static uint64_t random_state;
static int64_t changes_from_ms;

static uint32_t random_below(uint32_t limit)
{
	random_state = random_state * 6364136223846793005u + 1442695040888963407u;
	return (uint32_t)((random_state >> 33) % limit);
}

static _Noreturn void fail(const char *what, uint32_t block)
{
	fprintf(stderr, "stress: %s, block %u, version %u: %s\n", what, block,
	        block < max_blocks ? shared->page[block].version : 0, strerror(errno));
	kill(0,
	     SIGKILL); /* Other processes may be waiting for this one's lock, so kill the program's whole process group. */
	exit(1);
}

/*
 * Builds a page's expected contents: an LSN of 1, then words derived from the block and version. Must match
 * `originalPages` in stress.integration.test.ts.
 */
static void fill(uint8_t *page, uint32_t block, uint32_t version)
{
	uint32_t *words = (uint32_t *)page;
	if (version == ZEROES) {
		memset(page, 0, PAGE);
		return;
	}
	words[0] = 0;
	words[1] = 1;
	for (uint32_t i = 2; i < PAGE / 4; i++)
		words[i] = (block * 2654435761u) ^ (version * 40503u) ^ i;
}

static void check(const uint8_t *page, uint32_t block, const char *what)
{
	uint8_t expected[PAGE];
	fill(expected, block, shared->page[block].version);
	if (memcmp(page, expected, PAGE) != 0) {
		uint32_t word;
		memcpy(&word, page + 8, 4);
		fprintf(stderr, "stress: first word %x, expected %x, words[1] %x\n", word, ((uint32_t *)expected)[2],
		        ((uint32_t *)page)[1]);
		fail(what, block);
	}
}

static void reopen(void)
{
	if (fd_of == shared->replaced && random_below(50) != 0)
		return;
	if (fd >= 0)
		close(fd);
	fd = open(path, O_RDWR);
	if (fd < 0)
		fail("open", 0);
	fd_of = shared->replaced;
}

static void lock_pages(uint32_t first, uint32_t count)
{
	for (uint32_t i = 0; i < count; i++)
		pthread_mutex_lock(&shared->page[first + i].lock);
}

static void unlock_pages(uint32_t first, uint32_t count)
{
	for (uint32_t i = 0; i < count; i++)
		pthread_mutex_unlock(&shared->page[first + i].lock);
}

static uint8_t pages[MAX_PIECES][PAGE];

static void read_some(uint32_t first, uint32_t count)
{
	struct iovec parts[MAX_PIECES];
	for (uint32_t i = 0; i < count; i++)
		parts[i] = (struct iovec){pages[i], PAGE};
	lock_pages(first, count);
	ssize_t got;
	if (count == 1 && random_below(4) == 0) {
		lseek(fd, (off_t)first * PAGE, SEEK_SET);
		got = read(fd, pages[0], PAGE);
	} else if (count == 1) {
		got = pread(fd, pages[0], PAGE, (off_t)first * PAGE);
	} else {
		got = preadv(fd, parts, (int)count, (off_t)first * PAGE);
	}
	if (got != (ssize_t)count * PAGE)
		fail("short or failed read", first);
	for (uint32_t i = 0; i < count; i++)
		check(pages[i], first + i, "read");
	unlock_pages(first, count);
}

/* Checks that a zero-length read and a read past the end of the file both return 0. */
static void read_nothing(void)
{
	if (pread(fd, pages[0], 0, 0) != 0 || pread(fd, pages[0], PAGE, (off_t)max_blocks * PAGE) != 0)
		fail("read of nothing", max_blocks);
}

/*
 * Writes the page to the file from which the test pageserver serves pages. Call it before the local write, because real
 * storage also gets a change first, through WAL.
 */
static void put_into_storage(uint32_t block, const uint8_t *page)
{
	if (storage >= 0 && pwrite(storage, page, PAGE, (off_t)block * PAGE) != PAGE)
		fail("storage", block);
}

static void write_some(uint32_t first, uint32_t count)
{
	struct iovec parts[MAX_PIECES];
	lock_pages(first, count);
	for (uint32_t i = 0; i < count; i++) {
		uint32_t version = shared->page[first + i].version;
		shared->page[first + i].version = version == ZEROES ? 1 : version + 1;
		fill(pages[i], first + i, shared->page[first + i].version);
		put_into_storage(first + i, pages[i]);
		parts[i] = (struct iovec){pages[i], PAGE};
	}
	ssize_t put = count == 1 ? pwrite(fd, pages[0], PAGE, (off_t)first * PAGE)
	                         : pwritev(fd, parts, (int)count, (off_t)first * PAGE);
	if (put != (ssize_t)count * PAGE)
		fail("short or failed write", first);
	unlock_pages(first, count);
}

/*
 * Tests a write of less than a page, by rewriting a random part of the page with the bytes that it already has. The
 * page's contents must be unchanged afterwards.
 */
static void write_part(uint32_t block)
{
	lock_pages(block, 1);
	fill(pages[0], block, shared->page[block].version);
	uint32_t at = random_below(PAGE - 200), length = 1 + random_below(200);
	if (pwrite(fd, pages[0] + at, length, (off_t)block * PAGE + at) != (ssize_t)length)
		fail("short or failed write of a part", block);
	unlock_pages(block, 1);
}

/* Checks that the file has its expected length, which fetching a page must never change. */
static void check_size(void)
{
	if (lseek(fd, 0, SEEK_END) != (off_t)shared->size * PAGE)
		fail("the file's length", shared->size);
}

/*
 * Extends the file as Postgres does: either by writing pages, or by allocating zeros that storage does not know about.
 */
static void append(void)
{
	check_size();
	uint32_t first = shared->size, count = 1 + random_below(MAX_PIECES);
	if (count > max_blocks - first)
		return;
	shared->size += count;
	if (random_below(2) == 0)
		write_some(first, count);
	else if (posix_fallocate(fd, (off_t)first * PAGE, (off_t)count * PAGE) != 0)
		fail("posix_fallocate", first);
}

static void change_size(void)
{
	check_size();
	uint32_t size = random_below(shared->size + 1);
	if (storage >= 0 && ftruncate(storage, (off_t)size * PAGE) != 0)
		fail("storage", size);
	if (random_below(2) == 0 ? ftruncate(fd, (off_t)size * PAGE) : truncate(path, (off_t)size * PAGE))
		fail("truncate", size);
	uint32_t grown = size + random_below(max_blocks - size + 1);
	if (random_below(2) == 0) {
		if (ftruncate(fd, (off_t)grown * PAGE) != 0)
			fail("growing", grown);
	} else if (grown > size && posix_fallocate(fd, (off_t)size * PAGE, (off_t)(grown - size) * PAGE) != 0) {
		fail("posix_fallocate", grown);
	}
	for (uint32_t block = size; block < max_blocks; block++)
		shared->page[block].version = ZEROES;
	shared->size = grown;
}

/* Drops and recreates the file, as happens when a relation file number is reused. */
static void replace_file(void)
{
	if (unlink(path) != 0)
		fail("unlink", 0);
	close(fd);
	fd = open(path, O_RDWR | O_CREAT | O_EXCL, 0600);
	if (fd < 0 || ftruncate(fd, (off_t)max_blocks * PAGE) != 0)
		fail("creating", 0);
	for (uint32_t block = 0; block < max_blocks; block++)
		shared->page[block].version = ZEROES;
	shared->size = max_blocks;
	fd_of = ++shared->replaced;
}

static int64_t now_ms(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static void operate(bool may_replace)
{
	uint32_t dice = random_below(1000);
	/*
	 * Truncate or replace the file only near the end of a stress run. Afterwards the shim fetches no more pages, so
	 * there would be no races left to test.
	 */
	if (dice == 0 && random_below(10) == 0 && now_ms() > changes_from_ms) {
		pthread_rwlock_wrlock(&shared->file);
		reopen();
		if (may_replace && random_below(4) == 0)
			replace_file();
		else
			change_size();
		pthread_rwlock_unlock(&shared->file);
		return;
	}
	if (dice % 50 == 1 && shared->size < max_blocks) {
		pthread_rwlock_wrlock(&shared->file);
		reopen();
		append();
		pthread_rwlock_unlock(&shared->file);
		return;
	}
	pthread_rwlock_rdlock(&shared->file);
	reopen();
	uint32_t size = shared->size;
	if (size > 0) {
		/* Half of all operations target a few pages, to create contention. */
		uint32_t first = random_below(2) == 0 ? random_below(size) : (uint32_t)(shared->operations / 64 % size);
		uint32_t count = 1 + random_below(MAX_PIECES);
		if (count > size - first)
			count = size - first;
		if (dice < 400)
			read_some(first, 1);
		else if (dice < 590)
			read_some(first, count);
		else if (dice < 600)
			read_nothing();
		else if (dice < 750)
			write_some(first, 1);
		else if (dice < 800)
			write_some(first, count);
		else if (dice < 850)
			write_part(first);
		else if (posix_fadvise(fd, (off_t)first * PAGE, (off_t)count * PAGE, POSIX_FADV_WILLNEED) != 0)
			fail("posix_fadvise", first);
	}
	pthread_rwlock_unlock(&shared->file);
	__atomic_fetch_add(&shared->operations, 1, __ATOMIC_RELAXED);
}

static volatile sig_atomic_t signals;
static void on_signal(int number) { signals += number > 0; }

static void work(uint64_t seed, int64_t end_ms)
{
	random_state = seed;
	struct sigaction action = {.sa_handler = on_signal};
	sigaction(SIGALRM, &action, NULL);
	struct itimerval interval = {{0, 700}, {0, 700}};
	setitimer(ITIMER_REAL, &interval, NULL);
	while (now_ms() < end_ms) {
		operate(true);
		if (random_below(300) ==
		    /*
		     * Fork occasionally, to test that the shim in a child process copes with the pageserver connection and file
		     * descriptors that it inherits.
		     */
		    0) {
			pid_t child = fork();
			if (child == 0) {
				random_state ^= (uint64_t)getpid() << 20;
				for (int i = 0; i < 20; i++)
					operate(false);
				exit(0);
			}
			int status;
			while (waitpid(child, &status, 0) < 0 && errno == EINTR)
				;
			if (status != 0)
				fail("a child ended", 0);
		}
	}
}

/*
 * Repeatedly grows the page map and marks written pages as evictable (clean.c). Unlike a real compute, this need not
 * wait for storage, because the test copies each write to storage first.
 */
static void clean(int64_t end_ms)
{
	for (unsigned lsn = 1000; now_ms() < end_ms; lsn++) {
		char command[40];
		FILE *grown = fopen("strata-pages/grow", "r");
		if (grown == NULL)
			fail("growing the map", 0);
		fclose(grown);
		FILE *settled = fopen("strata-pages/settle", "r");
		usleep(random_below(5000));
		snprintf(command, sizeof command, "strata-pages/clean/%x", lsn);
		FILE *cleaned = fopen(command, "r");
		if (settled == NULL || (cleaned == NULL && errno != EBUSY))
			fail("cleaning", 0);
		fclose(settled);
		if (cleaned != NULL)
			fclose(cleaned);
	}
}

int main(int argc, char **argv)
{
	if (argc != 6 && argc != 7)
		return 2;
	if (argc == 7 && (storage = open(argv[6], O_RDWR)) < 0)
		return 2;
	setpgid(0, 0);
	path = argv[1];
	max_blocks = (uint32_t)atoi(argv[2]);
	int processes = atoi(argv[3]);
	int64_t end_ms = now_ms() + atoi(argv[4]);
	changes_from_ms = end_ms - atoi(argv[4]) / 3;
	uint64_t seed = strtoull(argv[5], NULL, 10);
	size_t length = sizeof *shared + max_blocks * sizeof shared->page[0];
	shared = mmap(NULL, length, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (shared == MAP_FAILED)
		return 2;
	pthread_mutexattr_t mutex;
	pthread_mutexattr_init(&mutex);
	pthread_mutexattr_setpshared(&mutex, PTHREAD_PROCESS_SHARED);
	pthread_rwlockattr_t rwlock;
	pthread_rwlockattr_init(&rwlock);
	pthread_rwlockattr_setpshared(&rwlock, PTHREAD_PROCESS_SHARED);
	pthread_rwlock_init(&shared->file, &rwlock);
	for (uint32_t block = 0; block < max_blocks; block++)
		pthread_mutex_init(&shared->page[block].lock, &mutex);
	struct stat file;
	if (stat(path, &file) != 0)
		return 2;
	shared->size = (uint32_t)(file.st_size / PAGE);
	for (uint32_t block = shared->size; block < max_blocks; block++)
		shared->page[block].version = ZEROES;

	for (int i = 0; i < processes; i++)
		if (fork() == 0) {
			work(seed * 1000 + (uint64_t)i, end_ms);
			exit(0);
		}
	if (storage >= 0 && fork() == 0) {
		clean(end_ms);
		exit(0);
	}
	int status;
	while (wait(&status) > 0)
		if (status != 0)
			fail("a process ended", 0);
	random_state = seed;
	reopen();
	check_size();
	for (uint32_t block = 0; block < shared->size; block++)
		read_some(block, 1);
	printf("%llu operations, %u pages at the end, replaced %u times\n", (unsigned long long)shared->operations,
	       shared->size, shared->replaced);
	return 0;
}

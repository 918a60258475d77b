/*
 * Creates or checks relation files on first use. Creating a thousand sparse files can take longer than the start
 * itself, and a session uses few of them. With flag 1 of the page map, a relation file is therefore created at its full
 * length when its path is first used: by open, stat, rename, or a listing of its directory.
 *
 * Every use of the path goes through `files_make`, which waits while another process creates the file. No process can
 * see a partly created file. Only the postmaster lists directories without creating their files. At each start, it
 * searches all of them for temporary files left by a crash, and no mapped file is temporary.
 *
 * In the same way, `files_check` compares a kept cache's file with its size at the suspend, and restores that size. A
 * missing file is created again. Lost pages then read as zeros, fail their checksums, and are fetched (checksums.c).
 * The agent has checked the files of unlogged relations, whose pages cannot be fetched.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "pages.h"

static const char *const fork_suffixes[] = {"", "_fsm", "_vm", "_init"};

/* The sizes of a kept cache's files, and a state per file with the values of a name word. Empty in a new cache. */
static const struct size_record *sizes;
static _Atomic uint32_t *size_states;
static uint32_t size_count;

/* Creates the sparse relation file of a page map entry. Returns 0, or -1 with errno set. */
static int make(const void *subject, const char *path)
{
	const struct map_entry *entry = subject;
	if (map_reserve(entry, entry->blocks) != 0)
		return -1;
	int fd = real.open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
	if (fd < 0)
		return -1;
	struct stat status;
	off_t length = (off_t)entry->blocks * PAGE_SIZE_BYTES;
	int result = fstat(fd, &status) == 0 && status.st_size < length ? real.ftruncate(fd, length) : 0;
	int error = errno;
	real.close(fd);
	errno = error;
	return result;
}

/* Runs `prepare` unless it has succeeded before, in any process. Waits while another process runs it. */
static int prepare_once(_Atomic uint32_t *name, int (*prepare)(const void *, const char *), const void *subject,
                        const char *path)
{
	int saved = errno;
	for (;;) {
		uint32_t seen = atomic_load(name);
		if (seen == NAME_GONE || seen == NAME_MADE)
			break;
		if (seen == NAME_BEING_MADE) {
			struct timespec timeout = {.tv_nsec = 50 * 1000000L};
			syscall(SYS_futex, name, FUTEX_WAIT, NAME_BEING_MADE, &timeout, NULL, 0);
			continue;
		}
		sigset_t signals;
		block_signals(&signals);
		int result = 0;
		if (atomic_compare_exchange_strong(name, &seen, NAME_BEING_MADE)) {
			result = prepare(subject, path);
			int error = errno;
			atomic_store(name, result == 0 ? NAME_MADE : NAME_AT_START);
			syscall(SYS_futex, name, FUTEX_WAKE, INT_MAX, NULL, NULL, 0);
			errno = error;
		}
		restore_signals(&signals);
		if (result != 0)
			return -1;
	}
	errno = saved;
	return 0;
}

int files_make(const struct map_entry *entry, const char *path)
{
	return (map->flags & MAP_FILES_ON_FIRST_USE) == 0 ? 0 : prepare_once(map_name(entry), make, entry, path);
}

bool files_path(const struct map_entry *entry, const char *directory, char *path, size_t size)
{
	char segment[16] = "";
	if (entry->segment > 0)
		snprintf(segment, sizeof segment, ".%u", entry->segment);
	int length = snprintf(path, size, "%s/%u%s%s", directory, entry->rel, fork_suffixes[entry->fork & 3], segment);
	return length > 0 && (size_t)length < size;
}

const char *files_load(void)
{
	char path[PATH_MAX + sizeof SIZES_FILE];
	const char *slash = strrchr(config.page_map, '/');
	snprintf(path, sizeof path, "%.*s" SIZES_FILE, slash == NULL ? 0 : (int)(slash + 1 - config.page_map),
	         config.page_map);
	int fd = real.open(path, O_RDWR | O_CLOEXEC);
	if (fd < 0)
		return errno == ENOENT ? NULL : "the sizes of its relation files cannot be opened";
	struct stat status;
	struct sizes_header *header = MAP_FAILED;
	if (fstat(fd, &status) == 0 && (size_t)status.st_size >= sizeof *header)
		header = mmap(NULL, (size_t)status.st_size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	real.close(fd);
	if (header == MAP_FAILED || header->version != SIZES_VERSION ||
	    (size_t)status.st_size != sizeof *header + header->count * (sizeof *sizes + sizeof *size_states))
		return "the sizes of its relation files cannot be read";
	size_count = header->count;
	sizes = (const struct size_record *)(header + 1);
	size_states = (_Atomic uint32_t *)((struct size_record *)(header + 1) + size_count);
	return NULL;
}

/* Gives a kept cache's file its recorded size. Returns 0, or -1 with errno set. */
static int restore_size(const void *subject, const char *path)
{
	const struct size_record *record = subject;
	struct stat status;
	bool exists = fstatat(AT_FDCWD, path, &status, 0) == 0;
	if (exists && status.st_size == record->bytes)
		return 0;
	if (!exists && errno != ENOENT)
		return -1;
	shim_log("relation file %s is %s in the compute's cache, and its pages will be fetched again: check the disk", path,
	         !exists                          ? "missing"
	         : status.st_size < record->bytes ? "truncated"
	                                          : "too long");
	int fd = real.open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
	if (fd < 0)
		return -1;
	int result = real.ftruncate(fd, record->bytes);
	int error = errno;
	real.close(fd);
	errno = error;
	return result;
}

/* Returns a negative number, zero or a positive number if the record is before, at or after the key. */
static int64_t compare_record(const struct size_record *record, const struct file_key *key)
{
	return record->db != key->db       ? (int64_t)record->db - key->db
	       : record->rel != key->rel   ? (int64_t)record->rel - key->rel
	       : record->fork != key->fork ? (int64_t)record->fork - key->fork
	                                   : (int64_t)record->segment - key->segment;
}

/* Returns the number of the first record that is not before the key. */
static uint32_t first_record_from(const struct file_key *key)
{
	uint32_t low = 0, high = size_count;
	while (low < high) {
		uint32_t middle = low + (high - low) / 2;
		if (compare_record(&sizes[middle], key) < 0)
			low = middle + 1;
		else
			high = middle;
	}
	return low;
}

int files_check(const struct file_key *key, const char *path)
{
	uint32_t number = first_record_from(key);
	if (key->spc != DEFAULTTABLESPACE_OID || number == size_count || compare_record(&sizes[number], key) != 0)
		return 0;
	return prepare_once(&size_states[number], restore_size, &sizes[number], path);
}

static int check_all(const char *directory, uint32_t db)
{
	for (uint32_t at = first_record_from(&(struct file_key){.db = db}); at < size_count && sizes[at].db == db; at++) {
		if (atomic_load(&size_states[at]) == NAME_MADE)
			continue;
		struct map_entry file = {.rel = sizes[at].rel, .fork = sizes[at].fork, .segment = sizes[at].segment};
		char path[PATH_MAX];
		if (!files_path(&file, directory, path, sizeof path)) {
			errno = ENAMETOOLONG;
			return -1;
		}
		if (prepare_once(&size_states[at], restore_size, &sizes[at], path) != 0)
			return -1;
	}
	return 0;
}

const char *files_listed(const char *directory)
{
	uint32_t spc, db;
	/*
	 * A kept cache is from a clean shutdown, which has removed the temporary relations. The postmaster's search for
	 * their files (RemovePgTempFiles in fd.c) therefore gets a directory without relation files.
	 */
	bool is_needless = sizes != NULL && getpid() == config.postmaster && &IsPostmasterEnvironment != NULL &&
	                   IsPostmasterEnvironment && map_find_directory(directory, &spc, &db);
	return is_needless ? "pg_tblspc" : directory;
}

int files_make_all(const char *directory)
{
	uint32_t spc, db;
	map_await(directory);
	if (getpid() == config.postmaster || !map_find_directory(directory, &spc, &db))
		return 0;
	if (spc == DEFAULTTABLESPACE_OID && check_all(directory, db) != 0)
		return -1;
	if ((map->flags & MAP_FILES_ON_FIRST_USE) == 0)
		return 0;
	const struct map_entry *entry;
	for (uint32_t number = 0; (entry = map_entry_at(number)) != NULL; number++) {
		uint32_t name = atomic_load(map_name(entry));
		if (entry->spc != spc || entry->db != db || name == NAME_MADE || name == NAME_GONE)
			continue; /* Do not skip a file that another process is still creating: `files_make` waits for it. */
		char path[PATH_MAX];
		if (!files_path(entry, directory, path, sizeof path)) {
			errno = ENAMETOOLONG;
			return -1;
		}
		/* Ignore ENOENT, which means that the directory has been removed. */
		if (files_make(entry, path) != 0 && errno != ENOENT)
			return -1;
	}
	return 0;
}

bool files_forgo(const struct map_entry *entry)
{
	uint32_t seen = NAME_AT_START;
	if ((map->flags & MAP_FILES_ON_FIRST_USE) == 0)
		return false;
	while (atomic_load(map_name(entry)) == NAME_BEING_MADE)
		syscall(SYS_futex, map_name(entry), FUTEX_WAIT, NAME_BEING_MADE, &(struct timespec){.tv_nsec = 50 * 1000000L},
		        NULL, 0);
	return atomic_compare_exchange_strong(map_name(entry), &seen, NAME_GONE);
}

/*
 * Loads the shim's configuration and the page map. The configuration is read from the environment once, at load time,
 * because Postgres overwrites its environment with process titles.
 *
 *   STRATA_PAGE_MAP          path of the page map; without it, only STRATA_PARENT_DEATH and STRATA_SHARED_MEMORY
 *                            take effect
 *   STRATA_DATA_DIR          absolute path of the data directory
 *   STRATA_CONTROL_FILE      absolute path of the control file (control.c)
 *   STRATA_PAGESERVER        host:port
 *   STRATA_TOKEN_FILE        file with the token, read again for each connection
 *   STRATA_TIMELINE          32 hex digits; must match the page map
 *   STRATA_FETCH_TIMEOUT_MS  how long a call waits for a page before it fails with EIO (default 60000)
 *   STRATA_CACHE_SIZE        cache limit in bytes (evict.c); unlimited if unset
 *   STRATA_BASE              directory of the page map's base (base.c); without it, no page is shared
 *   STRATA_HELD              1: the data directory and the page map are still being written (hold.c)
 *   STRATA_PARENT_DEATH      1 or the parent's PID: the first process gets SIGQUIT when its parent dies
 *   STRATA_SHARED_MEMORY     an in-memory directory for shared memory segments (memory.c)
 *   STRATA_UPGRADE           1: pg_upgrade started this server, without a page map (upgrade.c)
 *   STRATA_OWN_WAL           1: the WAL that Postgres flushes locally counts as a durable copy (flush.c,
 *                            positions.c, subscriber.c)
 *   STRATA_WAL_SOCKET        set if wal_level is logical: serves WAL from before this server's start (decoding.c)
 *   STRATA_PROCESSORS        the server's CPU affinity, such as 0-1,4; overrides the affinity of its parent
 *   STRATA_ONE_AUTOGROUP     1: the postmaster's children stay in its autogroup (autogroup.c)
 *   STRATA_EXTENSIONS        additional extensions that a project owner may create (extension.c)
 *   STRATA_EXTENSION_REFUSALS  the reasons why other extensions are rejected (extension.c)
 *   STRATA_SOCKETS           the directory with the sockets of all computes (outgoing.c)
 *   STRATA_PORTS             comma-separated ports of the platform's services (outgoing.c)
 *   STRATA_ISOLATED          1: the server may not open connections or resolve host names (outgoing.c)
 *
 * The Postgres server then removes these variables from its environment, and the shim from LD_PRELOAD. Programs that it
 * starts (archive_command, COPY TO PROGRAM) therefore run without the shim and never see the token's path. Any other
 * program, such as a shell or a wrapper that is about to run the server, keeps the variables.
 *
 * A server whose page map is unusable must not run, because it would read its tables as zeros. A server that does not
 * load the shim at all finds no control file (control.c).
 */
#define _GNU_SOURCE
#include <ctype.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "../buffers/buffers.h"
#include "../lending/lending.h"
#include "../privileges/privileges.h"
#include "../sessions/hooks.h"
#include "../wal/wal.h"
#include "page-checksum.h"
#include "pages.h"
#include "warm.h"

/*
 * When the shim loads the page map, it preallocates the map's disk space only up to this size. The map has one byte per
 * 8 KiB of relation data.
 */
#define MAX_RESERVED_BYTES (256 << 20)

struct shim_config config;
const struct map_header *map;
struct map_use *map_use;
static uint8_t *map_bytes;
static struct map_entry *map_entries;
static _Atomic uint32_t *map_index;
/* True while the postmaster's startup is paused (hold.c), so that the page map is not loaded yet. */
static bool is_held;

static void end_hold(void);

void shim_log(const char *format, ...)
{
	char line[1024];
	int saved = errno;
	va_list args;
	va_start(args, format);
	int prefix = snprintf(line, sizeof line, "strata page shim [%d]: ", (int)getpid());
	int length = vsnprintf(line + prefix, sizeof line - prefix - 1, format, args);
	va_end(args);
	if (length < 0)
		length = 0;
	size_t total = (size_t)prefix + (size_t)length;
	if (total > sizeof line - 2)
		total = sizeof line - 2;
	line[total] = '\n';
	ssize_t written = real.write(2, line, total + 1);
	(void)written;
	errno = saved;
}

bool log_is_due(int64_t *logged_ms)
{
	if (*logged_ms != 0 && now_ms() - *logged_ms < LOG_INTERVAL_MS)
		return false;
	*logged_ms = now_ms();
	return true;
}

_Atomic uint8_t *map_states(const struct map_entry *entry)
{
	return (_Atomic uint8_t *)(map_bytes + entry->states_offset);
}

_Atomic uint32_t *map_name(const struct map_entry *entry)
{
	return (_Atomic uint32_t *)(map_bytes + map->names_offset) + (entry - map_entries);
}

/* --- page map lookup --- */

static uint64_t entry_room_of(const struct map_header *header)
{
	return (header->flags & MAP_GROWS) != 0 ? header->entry_room : header->entry_count;
}

static uint64_t index_offset_of(const struct map_header *header)
{
	return sizeof *header + entry_room_of(header) * sizeof(struct map_entry);
}

/* Must match the hash function in page-map.ts. */
static uint32_t hash_key(const struct file_key *key)
{
	uint32_t fields[5] = {key->spc, key->db, key->rel, key->fork, key->segment};
	uint32_t hash = 0;
	for (int i = 0; i < 5; i++) {
		hash = (hash ^ fields[i]) * 0x9e3779b1u;
		hash ^= hash >> 15;
	}
	return hash;
}

/*
 * Returns the page map entry for a relation file's key, or NULL. Sets `slot` to the hash index slot that holds the
 * entry, or would hold it.
 */
static struct map_entry *find(const struct map_header *header, const struct file_key *key, uint32_t *slot)
{
	const _Atomic uint32_t *index = (const void *)((const uint8_t *)header + index_offset_of(header));
	uint32_t mask = header->slot_count - 1;
	for (*slot = hash_key(key) & mask;; *slot = (*slot + 1) & mask) {
		uint32_t number = index[*slot];
		if (number == 0)
			return NULL;
		struct map_entry *entry = (struct map_entry *)(header + 1) + (number - 1);
		if (entry->rel == key->rel && entry->db == key->db && entry->spc == key->spc && entry->fork == key->fork &&
		    entry->segment == key->segment)
			return entry;
	}
}

const struct map_entry *map_find_in(const struct map_header *header, const struct file_key *key)
{
	uint32_t slot;
	return find(header, key, &slot);
}

const struct map_entry *map_find(const struct file_key *key) { return map_find_in(map, key); }

uint32_t map_name_in(const struct map_header *header, const struct map_entry *entry)
{
	const _Atomic uint32_t *names = (const void *)((const uint8_t *)header + header->names_offset);
	return atomic_load(&names[entry - (const struct map_entry *)(header + 1)]);
}

/* Parses a decimal number without leading zeros, and advances `*text` past it. */
static bool take_number(const char **text, uint32_t *number)
{
	const char *at = *text;
	uint64_t value = 0;
	if (*at < '1' || *at > '9')
		return false;
	for (; *at >= '0' && *at <= '9'; at++) {
		value = value * 10 + (uint64_t)(*at - '0');
		if (value > UINT32_MAX)
			return false;
	}
	*text = at;
	*number = (uint32_t)value;
	return true;
}

static bool take(const char **text, const char *prefix)
{
	size_t length = strlen(prefix);
	if (strncmp(*text, prefix, length) != 0)
		return false;
	*text += length;
	return true;
}

/* Copies the path, replacing `//` and `/./` with `/`. Returns false if the path is too long or contains `..`. */
static bool tidy(const char *path, char *to)
{
	char *at = to, *limit = to + PATH_MAX - 1;
	const char *from = path;
	while (*from != '\0') {
		bool starts_component = from == path || from[-1] == '/';
		if (starts_component && from[0] == '/' && from != path) {
			from++;
			continue;
		}
		if (starts_component && from[0] == '.' && (from[1] == '/' || from[1] == '\0')) {
			from += from[1] == '/' ? 2 : 1;
			continue;
		}
		if (starts_component && from[0] == '.' && from[1] == '.' && (from[2] == '/' || from[2] == '\0'))
			return false;
		if (at == limit)
			return false;
		*at++ = *from++;
	}
	*at = '\0';
	return true;
}

static bool cut_data_dir(const char **path, const char *directory)
{
	size_t length = strlen(directory);
	if (length == 0 || strncmp(*path, directory, length) != 0 || (*path)[length] != '/')
		return false;
	*path += length + 1;
	return true;
}

/*
 * Returns the part of the path after the data directory, stored in `buffer`, or NULL if the path is outside it. A
 * relative path is returned as is, without checking the working directory.
 */
static const char *take_data_dir(const char *path, char *buffer, bool *relative)
{
	const char *at = buffer;
	if (!tidy(path, buffer) && realpath(path, buffer) == NULL)
		return NULL;
	*relative = buffer[0] != '/';
	return *relative || cut_data_dir(&at, config.data_dir) || cut_data_dir(&at, config.data_dir_real) ? at : NULL;
}

/*
 * Parses the database directory in `path`, such as `base/5`, into the OIDs `*spc` and `*db`. Returns the part of the
 * path after that directory, stored in `buffer`. Returns NULL if the path is not in a database directory.
 */
static const char *take_directory(const char *path, char *buffer, bool *relative, uint32_t *spc, uint32_t *db)
{
	const char *at = take_data_dir(path, buffer, relative);
	if (at == NULL)
		return NULL;
	*spc = DEFAULTTABLESPACE_OID;
	*db = 0;
	if (take(&at, "global")) {
		*spc = GLOBALTABLESPACE_OID;
		return at;
	}
	if (take(&at, "base/"))
		return take_number(&at, db) ? at : NULL;
	if (!take(&at, "pg_tblspc/") || !take_number(&at, spc) || !take(&at, "/PG_"))
		return NULL;
	at = strchr(at, '/');
	if (at == NULL)
		return NULL;
	at++;
	return take_number(&at, db) ? at : NULL;
}

static bool is_in_data_dir(void)
{
	struct stat here;
	return stat(".", &here) == 0 && here.st_ino == config.data_dir_ino && here.st_dev == config.data_dir_dev;
}

/* Parses the path of a relation file into `key`. Returns false for any other path. */
static bool take_key(const char *path, bool *relative, struct file_key *key)
{
	if (path == NULL)
		return false;
	size_t length = strnlen(path, PATH_MAX);
	if (length < 5 || length >= PATH_MAX)
		return false;
	/*
	 * Reject most other paths quickly by their last character. A relation file's name ends in a digit, _fsm, _vm or
	 * _init.
	 */
	char last = path[length - 1];
	if (!(last >= '0' && last <= '9') && last != 'm' && last != 't')
		return false;

	char buffer[PATH_MAX];
	*key = (struct file_key){0};
	const char *at = take_directory(path, buffer, relative, &key->spc, &key->db);
	if (at == NULL || *at++ != '/' || !take_number(&at, &key->rel))
		return false;
	if (take(&at, "_fsm"))
		key->fork = 1;
	else if (take(&at, "_vm"))
		key->fork = 2;
	else if (take(&at, "_init"))
		key->fork = 3;
	if (take(&at, ".") && !take_number(&at, &key->segment))
		return false;
	return *at == '\0';
}

bool map_key_of(const char *path, struct file_key *key)
{
	bool relative;
	bool is_relation = config.active && take_key(path, &relative, key) && (!relative || is_in_data_dir());
	if (is_relation && is_held)
		end_hold();
	map_await(path);
	return is_relation;
}

void map_await(const char *path)
{
	if (is_held && path != NULL && !hold_allows(path) && is_in_data_dir())
		end_hold();
}

const struct map_entry *map_find_path(const char *path)
{
	struct file_key key;
	return map_key_of(path, &key) ? map_find(&key) : NULL;
}

bool map_find_directory(const char *path, uint32_t *spc, uint32_t *db)
{
	char buffer[PATH_MAX];
	bool relative;
	if (path == NULL || strnlen(path, PATH_MAX) >= PATH_MAX)
		return false;
	const char *end = take_directory(path, buffer, &relative, spc, db);
	if (end == NULL || (end[0] != '\0' && (end[0] != '/' || end[1] != '\0')))
		return false;
	return !relative || is_in_data_dir();
}

bool map_is_file(const char *path, const char *name)
{
	char buffer[PATH_MAX];
	bool relative;
	if (strnlen(path, PATH_MAX) >= PATH_MAX)
		return false;
	const char *at = take_data_dir(path, buffer, &relative);
	return at != NULL && strcmp(at, name) == 0 && (!relative || is_in_data_dir());
}

const struct map_entry *map_entry_at(uint32_t number)
{
	return number < map->entry_count ? &map_entries[number] : NULL;
}

/* --- changing the page map --- */

uint32_t crc32_of(uint32_t crc, const uint8_t *bytes, size_t length)
{
	/* tables[n] has the CRC of each byte followed by n zeros, so that a step can take eight bytes. */
	static uint32_t tables[8][256];
	if (tables[0][1] == 0) {
		for (uint32_t i = 0; i < 256; i++) {
			uint32_t value = i;
			for (int bit = 0; bit < 8; bit++)
				value = (value >> 1) ^ (value & 1 ? 0xedb88320u : 0);
			tables[0][i] = value;
		}
		for (int n = 1; n < 8; n++)
			for (uint32_t i = 0; i < 256; i++)
				tables[n][i] = tables[0][tables[n - 1][i] & 0xff] ^ (tables[n - 1][i] >> 8);
	}
	crc = ~crc;
	for (; length >= 8; bytes += 8, length -= 8) {
		uint64_t word;
		memcpy(&word, bytes, sizeof word);
		word ^= crc;
		crc = tables[7][word & 0xff] ^ tables[6][word >> 8 & 0xff] ^ tables[5][word >> 16 & 0xff] ^
		      tables[4][word >> 24 & 0xff] ^ tables[3][word >> 32 & 0xff] ^ tables[2][word >> 40 & 0xff] ^
		      tables[1][word >> 48 & 0xff] ^ tables[0][word >> 56];
	}
	for (size_t i = 0; i < length; i++)
		crc = tables[0][(crc ^ bytes[i]) & 0xff] ^ (crc >> 8);
	return ~crc;
}

static uint32_t table_crc(const struct map_header *header)
{
	static const uint8_t no_crc[4];
	uint32_t crc = crc32_of(0, map_bytes, offsetof(struct map_header, crc));
	crc = crc32_of(crc, no_crc, sizeof no_crc);
	return crc32_of(crc, map_bytes + 16, index_offset_of(header) + (uint64_t)header->slot_count * 4 - 16);
}

void map_seal(void) { ((struct map_header *)map_bytes)->crc = table_crc(map); }

int map_reserve(const struct map_entry *entry, uint32_t blocks)
{
	/* Nothing to reserve: a fixed-size page map reserved its disk space when it was loaded. */
	if (!map_grows() || blocks == 0)
		return 0;
	int fd = real.open(config.page_map, O_RDWR | O_CLOEXEC);
	if (fd < 0)
		return -1;
	/*
	 * Round the range out to whole memory pages, because the kernel writes a mapped file in those units, and they may
	 * be larger than disk blocks.
	 */
	uint64_t page = (uint64_t)getpagesize(), first = entry->states_offset / page * page,
	         end = (entry->states_offset + blocks + page - 1) / page * page;
	bool is_full = real.fallocate(fd, FALLOC_FL_KEEP_SIZE, (off_t)first, (off_t)(end - first)) != 0 && errno == ENOSPC;
	real.close(fd);
	errno = ENOSPC;
	return is_full ? -1 : 0;
}

int map_extend(const struct file_key *key, uint32_t blocks)
{
	uint32_t slot, number = map->entry_count;
	struct map_entry *entry = find(map, key, &slot);
	bool is_new = entry == NULL;
	if (is_new) {
		entry = &map_entries[number];
		*entry = (struct map_entry){key->spc,
		                            key->db,
		                            key->rel,
		                            key->fork,
		                            key->segment,
		                            .source_rel = key->rel,
		                            .states_offset =
		                                map->length - (uint64_t)(map->entry_room - number) * map->blocks_per_segment};
	}
	if (map_reserve(entry, blocks) != 0)
		return -1;
	pages_set_states(entry, entry->blocks, blocks, PAGE_PRESENT);
	entry->blocks = blocks;
	if (is_new) {
		atomic_store(map_name(entry), NAME_MADE);
		map_index[slot] = number + 1;
		((struct map_header *)map_bytes)->entry_count = number + 1;
	}
	return 0;
}

/* --- loading the page map --- */

/* Validates the mapped page map. Returns NULL, or a description of the problem. */
static const char *check_map(uint64_t length)
{
	const struct map_header *header = (const struct map_header *)map_bytes;
	if (length < sizeof *header || memcmp(header->magic, MAP_MAGIC, 8) != 0)
		return "it is not a page map";
	if (header->version != MAP_VERSION ||
	    (header->flags & ~(uint32_t)(MAP_FILES_ON_FIRST_USE | MAP_GROWS | MAP_FIXED_CATALOGS)) != 0)
		return "it has an unknown version";
	if (header->length != length)
		return "its length does not match its header";
	if (header->block_size != PAGE_SIZE_BYTES || header->blocks_per_segment == 0)
		return "its block or segment size is not supported";
	uint64_t slots = header->slot_count;
	bool grows = (header->flags & MAP_GROWS) != 0;
	uint64_t room = entry_room_of(header), index_offset = index_offset_of(header);
	uint64_t table_end = index_offset + slots * 4;
	if (slots == 0 || (slots & (slots - 1)) != 0 || slots <= room || room < header->entry_count)
		return "its index has an invalid size";
	if (table_end > header->names_offset || header->names_offset % 64 != 0 || header->states_offset % 64 != 0 ||
	    header->names_offset > length || header->states_offset > length ||
	    header->names_offset + room * 4 > header->states_offset ||
	    (room - header->entry_count) * header->blocks_per_segment > length - header->states_offset)
		return "its parts overlap";
	uint64_t use = header->use_offset;
	if (use % 64 != 0 || use < header->names_offset + room * 4 || use + sizeof(struct map_use) > header->states_offset)
		return "its parts overlap";
	if (table_crc(header) != header->crc)
		return "its checksum is wrong";
	struct map_entry *entries = (struct map_entry *)(map_bytes + sizeof *header);
	_Atomic uint32_t *index = (_Atomic uint32_t *)(map_bytes + index_offset);
	for (uint32_t i = 0; i < header->entry_count; i++)
		if (entries[i].states_offset % 64 != 0 || entries[i].states_offset < header->states_offset ||
		    entries[i].states_offset > length ||
		    (grows && map_has_room(header, &entries[i]) ? header->blocks_per_segment : entries[i].blocks) >
		        length - entries[i].states_offset ||
		    entries[i].blocks > header->blocks_per_segment ||
		    (uint64_t)entries[i].segment * header->blocks_per_segment + entries[i].blocks > UINT32_MAX)
			return "one of its entries is out of bounds";
	for (uint64_t i = 0; i < slots; i++)
		if (index[i] > header->entry_count)
			return "its index is out of bounds";
	map = header;
	map_use = (struct map_use *)(map_bytes + use);
	map_entries = entries;
	map_index = index;
	return NULL;
}

/* Maps and validates the page map. Returns NULL, or a description of the problem. */
static const char *load_map(const char *path)
{
	int fd = real.open(path, O_RDWR | O_CLOEXEC);
	if (fd < 0)
		return strerror(errno);
	struct stat status;
	if (fstat(fd, &status) != 0 || status.st_size <= 0) {
		real.close(fd);
		return "it is empty";
	}
	/*
	 * Reserve the page map's disk space, because a write through the mapping on a full disk would kill the process. For
	 * a growable map, leave out the page states, which `map_reserve` reserves per entry.
	 */
	struct map_header header;
	bool grows = real.pread(fd, &header, sizeof header, 0) == sizeof header && (header.flags & MAP_GROWS) != 0;
	off_t reserved =
	    grows && header.states_offset < (uint64_t)status.st_size ? (off_t)header.states_offset : status.st_size;
	if (reserved <= MAX_RESERVED_BYTES && real.fallocate(fd, 0, 0, reserved) != 0 && errno == ENOSPC) {
		real.close(fd);
		return "no space is left on its disk";
	}
	void *bytes = mmap(NULL, (size_t)status.st_size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	real.close(fd);
	if (bytes == MAP_FAILED)
		return strerror(errno);
	map_bytes = bytes;
	const char *problem = check_map((uint64_t)status.st_size);
	if (problem != NULL) {
		munmap(bytes, (size_t)status.st_size);
		map_bytes = NULL;
	} else if (grows) {
		/*
		 * Disable kernel read-ahead for the page map. A growable map has large unused gaps between the page states of
		 * its entries, and read-ahead would fill memory with them.
		 */
		madvise(bytes, (size_t)status.st_size, MADV_RANDOM);
	}
	return problem;
}

static const char *copy_variable(const char *name, char *to, size_t size)
{
	const char *value = getenv(name);
	if (value == NULL || *value == '\0' || strlen(value) >= size)
		return name;
	strcpy(to, value);
	return NULL;
}

static bool is_our_timeline(void)
{
	for (int i = 0; i < 16; i++) {
		char digits[3];
		snprintf(digits, sizeof digits, "%02x", map->timeline[i]);
		if (memcmp(digits, config.timeline + 2 * i, 2) != 0)
			return false;
	}
	return true;
}

/* Reads the configuration from the environment. Returns NULL, or a description of the problem. */
static const char *load_config(void)
{
	char address[300];
	const char *missing = copy_variable("STRATA_DATA_DIR", config.data_dir, sizeof config.data_dir);
	if (missing == NULL)
		missing = copy_variable("STRATA_CONTROL_FILE", config.control_file, sizeof config.control_file);
	if (missing == NULL)
		missing = copy_variable("STRATA_PAGE_MAP", config.page_map, sizeof config.page_map);
	if (missing == NULL)
		missing = copy_variable("STRATA_TOKEN_FILE", config.token_file, sizeof config.token_file);
	if (missing == NULL)
		missing = copy_variable("STRATA_TIMELINE", config.timeline, sizeof config.timeline);
	if (missing == NULL)
		missing = copy_variable("STRATA_PAGESERVER", address, sizeof address);
	if (missing != NULL) {
		static char message[100];
		snprintf(message, sizeof message, "%s is missing or too long", missing);
		return message;
	}
	size_t length = strlen(config.data_dir);
	while (length > 1 && config.data_dir[length - 1] == '/')
		config.data_dir[--length] = '\0';
	char *colon = strrchr(address, ':');
	if (colon == NULL || colon == address || (size_t)(colon - address) >= sizeof config.host ||
	    strlen(colon + 1) >= sizeof config.port)
		return "STRATA_PAGESERVER is not host:port";
	bool bracketed = address[0] == '[' && colon[-1] == ']'; /* an IPv6 address, such as [::1]:6400 */
	memcpy(config.host, address + bracketed, (size_t)(colon - address) - 2 * bracketed);
	strcpy(config.port, colon + 1);
	struct stat status;
	if (config.data_dir[0] != '/' || stat(config.data_dir, &status) != 0 ||
	    realpath(config.data_dir, config.data_dir_real) == NULL)
		return "STRATA_DATA_DIR is not an absolute path of a directory";
	config.data_dir_dev = status.st_dev;
	config.data_dir_ino = status.st_ino;
	const char *timeout = getenv("STRATA_FETCH_TIMEOUT_MS");
	config.fetch_timeout_ms = timeout == NULL ? 60000 : atoll(timeout);
	if (config.fetch_timeout_ms <= 0)
		return "STRATA_FETCH_TIMEOUT_MS is not a number of milliseconds";
	if (strlen(config.timeline) != TIMELINE_HEX_LENGTH)
		return "STRATA_TIMELINE is not 32 hex digits";
	return NULL;
}

/* Loads the page map, and the shared page cache that it refers to. Returns NULL, or a description of the problem. */
static const char *load_pages(void)
{
	const char *problem = load_map(config.page_map);
	if (problem == NULL && !is_our_timeline())
		return "the page map belongs to another timeline";
	if (problem == NULL)
		problem = files_load();
	if (problem == NULL) {
		page_checksum_load();
		evict_load();
		base_load();
		stamps_load();
	}
	return problem;
}

static bool is_postgres(void)
{
	char path[PATH_MAX];
	ssize_t length = readlink("/proc/self/exe", path, sizeof path - 1);
	if (length < 0)
		return false;
	path[length] = '\0';
	const char *name = strrchr(path, '/');
	name = name == NULL ? path : name + 1;
	return strncmp(name, "postgres", 8) == 0 || strncmp(name, "postmaster", 10) == 0;
}

/* Removes the shim from LD_PRELOAD, and keeps any other libraries. */
static void leave_preload(void)
{
	const char *preload = getenv("LD_PRELOAD");
	Dl_info self;
	if (preload == NULL || dladdr((void *)&leave_preload, &self) == 0 || self.dli_fname == NULL ||
	    strlen(preload) >= PATH_MAX)
		return;
	char rest[PATH_MAX] = "";
	for (const char *at = preload; *at != '\0';) {
		size_t length = strcspn(at, ": ");
		if (length > 0 && !(strlen(self.dli_fname) == length && strncmp(at, self.dli_fname, length) == 0)) {
			if (rest[0] != '\0')
				strcat(rest, ":");
			strncat(rest, at, length);
		}
		at += length;
		if (*at != '\0')
			at++;
	}
	if (rest[0] == '\0')
		unsetenv("LD_PRELOAD");
	else
		setenv("LD_PRELOAD", rest, 1);
}

/* Removes all STRATA_* variables from the environment, so that programs started by Postgres do not inherit them. */
static void unset_variables(void)
{
	char name[256];
	for (size_t i = 0; environ[i] != NULL;) {
		const char *entry = environ[i];
		if (strncmp(entry, "STRATA_", 7) == 0 && sscanf(entry, "%255[^=]", name) == 1)
			unsetenv(name);
		/* Advance only if the entry was not removed. After a removal, the next variable is already at this index. */
		if (environ[i] == entry)
			i++;
	}
}

static void die_with_parent(void)
{
	const char *value = getenv("STRATA_PARENT_DEATH");
	long parent = value == NULL ? 0 : atol(value);
	if (parent <= 0)
		return;
	prctl(PR_SET_PDEATHSIG, SIGQUIT);
	/* The parent died before the prctl call above, so no signal will arrive. */
	if (parent > 1 && getppid() != (pid_t)parent) {
		shim_log("the parent process %ld has exited", parent);
		_exit(1);
	}
}

/*
 * Sets the CPU affinity from STRATA_PROCESSORS. It ignores errors and nonexistent CPUs, because affinity does not
 * affect correctness.
 */
static void set_cpu_affinity(void)
{
	const char *at = getenv("STRATA_PROCESSORS");
	cpu_set_t processors;
	CPU_ZERO(&processors);
	while (at != NULL && isdigit((unsigned char)*at)) {
		char *end;
		long first = strtol(at, &end, 10), last = *end == '-' ? strtol(end + 1, &end, 10) : first;
		for (; first <= last && first < CPU_SETSIZE; first++)
			CPU_SET(first, &processors);
		at = *end == ',' ? end + 1 : NULL;
	}
	if (CPU_COUNT(&processors) > 0)
		sched_setaffinity(0, sizeof processors, &processors);
}

__attribute__((noreturn)) static void refuse(const char *map_path, const char *problem)
{
	shim_log("cannot use the page map %s: %s", map_path, problem);
	_exit(1);
}

static void end_hold(void)
{
	int saved = errno;
	is_held = false;
	hold_end();
	const char *problem = load_pages();
	if (problem != NULL)
		refuse(config.page_map, problem);
	unset_variables();
	errno = saved;
}

__attribute__((constructor)) static void load(void)
{
	resolve_real_calls();
	memory_load();
	installed_load();
	bool server = is_postgres();
	if (server) {
		die_with_parent();
		probe_load();
		admin_login_load();
	}
	const char *map_path = getenv("STRATA_PAGE_MAP");
	if (map_path == NULL || *map_path == '\0') {
		if (server) {
			upgrade_load();
			catalog_load();
		}
		return;
	}
	is_held = server && hold_begin();
	const char *problem = load_config();
	if (problem == NULL && !is_held)
		problem = load_pages();
	if (problem != NULL) {
		if (server)
			refuse(map_path, problem);
		return;
	}
	config.active = true;
	warm_load();
	if (!server)
		return;
	config.postmaster = getpid();
	config.own_wal = getenv("STRATA_OWN_WAL") != NULL;
	config.has_one_autogroup = getenv("STRATA_ONE_AUTOGROUP") != NULL;
	if (getenv("STRATA_WAL_SOCKET") != NULL &&
	    copy_variable("STRATA_WAL_SOCKET", config.wal_socket, sizeof config.wal_socket) != NULL)
		shim_log("STRATA_WAL_SOCKET is too long: logical replication slots will not be persisted");
	autogroup_load();
	set_cpu_affinity();
	leave_preload();
	handoff_load();
	owner_load();
	disk_load();
	flush_load();
	stamps_hook();
	buffers_load();
	lease_load();
	local_commit_load();
	group_commit_load();
	memory_limit_load();
	role_load();
	prefetch_load();
	extension_load();
	outgoing_load();
	refusal_load();
	question_load();
	catalog_load();
	shard_load();
	script_load();
	recording_load();
	if (!is_held)
		unset_variables();
}

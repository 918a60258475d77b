/*
 * Supports logical decoding on a server whose disk is only a cache.
 *
 * State files. A slot's file (pg_replslot/<name>/state) records where decoding resumes, and a snapshot
 * (pg_logical/snapshots) records the catalog state there. Postgres writes each file under a temporary name and renames
 * it. Only then does it rely on the file, and release older WAL and dead catalog rows. The shim therefore writes the
 * file to the branch's WAL before the rename (api/files/decoding-files.ts has the format), so every consequence of the
 * file comes later in the WAL. The rename of a slot's file returns only when a quorum has the record, because the
 * client is told that the slot is durable. The shutdown checkpoint must be the last record, so the compute agent
 * appends files written during that checkpoint afterwards (shutdown-state.ts).
 *
 * Older WAL. pg_wal has no WAL from before this server's start. The shim requests a missing segment from the agent
 * (earlier-wal.ts): it connects to STRATA_WAL_SOCKET and sends the segment's name. The response is one byte, which is 1
 * if the segment is now in pg_wal.
 *
 * Subscribers keep the changes that they receive, so decoding never reads WAL that a quorum does not have yet.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdint.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "../pages/slru.h"
#include "../pages/warm.h"
#include "../privileges/privileges.h"
#include "../server.h"
#include "wal.h"

#define SLOTS "pg_replslot/"
#define SNAPSHOTS "pg_logical/snapshots/"
#define MAPPINGS "pg_logical/mappings/"
#define PREFIX "strata.file"

#define ANSWER_POLL_MS 100

/* The WAL segment that this process is decoding. */
static struct {
	int fd;
	uint64_t start;
} segment = {.fd = -1};

/*
 * Returns true if this is a kind of process that can run logical decoding: a session or a walsender that is connected
 * to a database. Auxiliary processes have no database.
 */
static bool is_decoder(void) { return config.wal_socket[0] != '\0' && &MyDatabaseId != NULL && MyDatabaseId != 0; }

/*
 * Returns whether this process is allowed to write WAL now. The checkpointer must not write any once it has begun the
 * shutdown checkpoint. The shim detects that phase because Postgres sets ExitOnAnyError for it.
 */
static bool may_log(void)
{
	return config.wal_socket[0] != '\0' && &XLogInsert != NULL && IsUnderPostmaster && !ExitOnAnyError &&
	       !RecoveryInProgress();
}

static bool begins_with(const char *text, const char *start) { return strncmp(text, start, strlen(start)) == 0; }

static bool ends_with(const char *text, const char *end)
{
	size_t length = strlen(text), least = strlen(end);
	return length >= least && strcmp(text + length - least, end) == 0;
}

/* --- state files of logical decoding --- */

/* Writes a state file of logical decoding to WAL as a logical message, and returns the record's end LSN. */
static uint64_t log_file(const char *path, const void *bytes, size_t length)
{
	xl_logical_message header;
	memset(&header, 0, sizeof header); /* zero the structure's padding too */
	header.prefix_size = sizeof PREFIX;
	header.message_size = TIMELINE_HEX_LENGTH + strlen(path) + 1 + length;
	XLogBeginInsert();
	XLogSetRecordFlags(XLOG_MARK_UNIMPORTANT);
	XLogRegisterData(&header, sizeof header);
	XLogRegisterData(PREFIX, sizeof PREFIX);
	XLogRegisterData(config.timeline, TIMELINE_HEX_LENGTH);
	XLogRegisterData(path, (uint32_t)strlen(path) + 1);
	if (length > 0)
		XLogRegisterData(bytes, (uint32_t)length);
	return XLogInsert(RM_LOGICALMSG_ID, XLOG_LOGICAL_MESSAGE);
}

/*
 * Returns whether `bytes`, the state file of a replication slot, describes a logical slot whose
 * ReplicationSlotPersistency is `wanted_persistency`. A logical slot is recognized by its nonzero database OID.
 */
static bool is_logical_slot(const unsigned char *bytes, size_t length, uint32_t wanted_persistency)
{
	uint32_t database, persistency;
	if (length < SLOT_BYTES_LEAST)
		return false;
	memcpy(&database, bytes + SLOT_DATABASE_OFFSET, sizeof database);
	memcpy(&persistency, bytes + SLOT_PERSISTENCY_OFFSET, sizeof persistency);
	return database != 0 && persistency == wanted_persistency;
}

/*
 * Rejects a new logical slot on a compute without logical replication, which would not store the slot. From Postgres 19
 * on, wal_level = replica no longer prevents creating one.
 */
static void check_new_slot(const char *path)
{
	if (!config.active || config.wal_socket[0] != '\0' || GetConfigOption == NULL || server_major() < 19)
		return;
	unsigned char bytes[SLOT_BYTES_LEAST];
	int fd = real.open(path, O_RDONLY | O_CLOEXEC);
	if (fd < 0)
		return;
	ssize_t length = real.pread(fd, bytes, sizeof bytes, 0);
	real.close(fd);
	if (length > 0 && is_logical_slot(bytes, (size_t)length, RS_EPHEMERAL))
		raise_error(ERROR, ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
		            "logical replication slots need a read-write endpoint with \"wal_level\" = \"logical\": "
		            "run \"strata projects update --enable-logical-replication\"");
}

int decoding_before_rename(const char *from, const char *to)
{
	warm_before_rename(to);
	if (begins_with(to, SLOTS) && ends_with(to, ".tmp/state"))
		check_new_slot(from);
	bool is_slot = begins_with(to, SLOTS) && ends_with(to, "/state") && !ends_with(to, ".tmp/state");
	if ((!is_slot && !(begins_with(to, SNAPSHOTS) && ends_with(to, ".snap"))) || !may_log())
		return 0;
	int fd = real.open(from, O_RDONLY | O_CLOEXEC);
	if (fd < 0)
		return -1;
	struct stat status;
	void *bytes =
	    fstat(fd, &status) == 0 ? mmap(NULL, (size_t)status.st_size, PROT_READ, MAP_PRIVATE, fd, 0) : MAP_FAILED;
	int error = errno;
	real.close(fd);
	errno = error;
	if (bytes == MAP_FAILED)
		return -1;
	size_t length = (size_t)status.st_size;
	if (!is_slot || is_logical_slot(bytes, length, RS_PERSISTENT)) {
		uint64_t end = log_file(to, bytes, length);
		if (is_slot && MyDatabaseId != 0)
			quorum_await(end);
	}
	munmap(bytes, length);
	return 0;
}

void decoding_renamed(const char *from, const char *to)
{
	char path[PATH_MAX];
	size_t length = strlen(from);
	bool is_dropped = begins_with(from, SLOTS) && strncmp(to, from, length) == 0 && strcmp(to + length, ".tmp") == 0;
	if (!is_dropped || !may_log() || length + sizeof "/state" > sizeof path)
		return;
	memcpy(path, from, length);
	strcpy(path + length, "/state");
	uint64_t end = log_file(path, NULL, 0);
	if (MyDatabaseId != 0)
		quorum_await(end);
}

void decoding_unlinked(const char *path)
{
	if (((begins_with(path, SNAPSHOTS) && ends_with(path, ".snap")) || begins_with(path, MAPPINGS)) && may_log())
		log_file(path, NULL, 0);
}

/* --- WAL from before the server's start --- */

/* Asks the agent for a missing WAL segment. Returns true if the segment is now in pg_wal. */
static bool fetch_segment(const char *name)
{
	struct sockaddr_un address = {.sun_family = AF_UNIX};
	strcpy(address.sun_path, config.wal_socket);
	int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
	if (fd < 0)
		return false;
	char answer = 0;
	if (outgoing_connect(fd, (struct sockaddr *)&address, sizeof address) == 0 &&
	    real.send(fd, name, strlen(name), MSG_NOSIGNAL) > 0) {
		struct pollfd agent = {.fd = fd, .events = POLLIN};
		while (poll(&agent, 1, ANSWER_POLL_MS) <= 0 && !ProcDiePending && is_postmasters_child() &&
		       !interrupt_is_possible())
			;
		if (real.recv(fd, &answer, 1, MSG_DONTWAIT) != 1)
			answer = 0;
	}
	real.close(fd);
	return answer == 1;
}

int decoding_opened(const char *path, int flags, int fd)
{
	uint64_t start;
	/*
	 * If the file is an SLRU segment, such as one of pg_xact, fetch it if necessary. Logical decoding looks up the
	 * status of old transactions, whose segments the compute may not have yet.
	 */
	fd = slru_opened(path, fd);
	if ((flags & O_ACCMODE) != O_RDONLY || !is_decoder() || !wal_is_segment(path, &start))
		return fd;
	if (fd < 0 && errno == ENOENT) {
		WAIT_AS(WAIT_OTHER);
		if (fetch_segment(strrchr(path, '/') + 1))
			fd = real.open(path, flags);
		else if (!interrupt_fails_call())
			errno = ENOENT;
	}
	if (fd >= 0) {
		segment.fd = fd;
		segment.start = start;
	}
	return fd;
}

void decoding_forget(int fd)
{
	if (fd == segment.fd)
		segment.fd = -1;
}

int decoding_before_read(int fd, off_t offset, size_t length)
{
	if (fd != segment.fd || fd < 0 || config.own_wal)
		return 0;
	uint64_t end = segment.start + (uint64_t)offset + length, flushed = GetFlushRecPtr(NULL);
	return quorum_await(end < flushed ? end : flushed);
}

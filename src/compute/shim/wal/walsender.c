/*
 * Limits a walsender to one small message in flight. A walsender sends WAL whenever a backend has flushed some. With
 * several clients, almost every commit is then a separate message, which wakes the walsender and then the proposer. But
 * the proposer replicates small appends in rounds, so WAL that arrives during a round waits there anyway. With this
 * code it waits in Postgres instead, at no cost, and is sent as one message.
 *
 * After a small message, the walsender waits until its client reports the message as flushed, but at most MOST_WAIT_MS
 * after the client's last message. A client that sends no reports, such as pg_receivewal, gets WAL that much later.
 * Signals with a handler end the wait. The walsender waits in two places:
 * - Before it sleeps, in WalSndWait. It has already prepared to sleep, so a backend that flushes WAL meanwhile sets its
 *   latch, which ends the following sleep.
 * - In ProcessRepliesIfAny, after it has read the reply to an earlier message and found no other, just before it looks
 *   for WAL to send. Otherwise two messages would stay in flight indefinitely, each sent on the reply to its
 *   predecessor, and each commit would wait for three rounds instead of two.
 *
 * When no commit waits for the client, positions.c applies instead.
 *
 * For the messages, see "Streaming Replication Protocol" in the Postgres manual, and XLogSendPhysical in
 * replication/walsender.c, which sends each message separately.
 */
#define _GNU_SOURCE
#include <endian.h>
#include <errno.h>
#include <poll.h>
#include <stdint.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#include "../buffers/buffers.h"
#include "../lending/lending.h"
#include "../pages/pages.h"
#include "../sessions/channel.h"
#include "../sessions/hooks.h"
#include "wal.h"

/*
 * The walsender delays messages for batching only while its recent traffic is below this many bytes. More traffic
 * indicates a bulk write, which is not delayed. Recent traffic is a weighted sum of message sizes, in which each
 * message counts half as much as the next newer one.
 */
#define MOST_RECENT_BYTES 32768
#define MOST_WAIT_MS 2

/*
 * Offsets in a CopyData message, which is 'd', a four-byte length and a payload. A WAL payload is 'w', the LSN, 16
 * bytes and the WAL. A client's status payload is 'r', the written, flushed and applied LSNs, and 9 bytes.
 */
#define KIND_OFFSET 5
#define LSN_OFFSET 6
#define WAL_OFFSET 30
#define STATUS_BYTES 39
#define FLUSHED_OFFSET 14

static int client_fd = -1;
/*
 * `sent_lsn` is the end of the last WAL message that the walsender sent. `answered_lsn` is the LSN up to which the
 * replication client has acknowledged WAL. If the wait for an acknowledgement times out, `answered_lsn` advances to
 * `sent_lsn` anyway.
 */
static uint64_t sent_lsn, answered_lsn;
static size_t recent_bytes;

bool is_physical_walsender(void)
{
	return &am_walsender != NULL && am_walsender && &am_db_walsender != NULL && !am_db_walsender;
}

static uint64_t big_endian(const unsigned char *at)
{
	uint64_t value;
	memcpy(&value, at, sizeof value);
	return be64toh(value);
}

static bool is_unanswered(void) { return answered_lsn < sent_lsn; }

/*
 * Waits briefly for a message from the replication client, and returns true if one arrives. After a timeout, the
 * walsender sends its next WAL message without waiting.
 */
static bool wait_for_client(void)
{
	struct pollfd client = {.fd = client_fd, .events = POLLIN};
	if (poll(&client, 1, MOST_WAIT_MS) > 0)
		return true;
	answered_lsn = sent_lsn;
	return false;
}

/*
 * Reads how much WAL the replication client has acknowledged, and stores that LSN in `answered_lsn`. It is the flush
 * position in the client's last status message. `rest` is the data received from the client, except for the first byte,
 * which Postgres reads separately.
 */
static void read_answer(const unsigned char *rest, size_t length)
{
	/*
	 * Compute where the last status message starts, assuming that the received data ends with one. The offset counts
	 * from the first received byte, so it is one more than the index into `rest`.
	 */
	size_t last = length + 1 - STATUS_BYTES;
	bool is_status =
	    length + 1 >= STATUS_BYTES && (length + 1) % STATUS_BYTES == 0 && rest[last + KIND_OFFSET - 1] == 'r';
	answered_lsn = is_status ? big_endian(rest + last + FLUSHED_OFFSET - 1) : sent_lsn;
}

EXPORT ssize_t send(int fd, const void *bytes, size_t length, int flags)
{
	ready();
	if (subscriber_await_quorum() != 0 || lease_await(fd) != 0)
		return -1;
	forward_note_socket_use(fd);
	if (handoff_is_sent(fd, length))
		return 1;
	if (!is_physical_walsender())
		return tunnel_send(fd, bytes, length, flags);
	if (positions_are_wanted())
		return positions_send(fd, bytes, length, flags);
	ssize_t sent = tunnel_send(fd, bytes, length, flags);
	const unsigned char *message = bytes;
	if (sent > WAL_OFFSET && message[0] == 'd' && message[KIND_OFFSET] == 'w') {
		client_fd = fd;
		sent_lsn = big_endian(message + LSN_OFFSET) + (uint64_t)(sent - WAL_OFFSET);
		recent_bytes = recent_bytes / 2 + (size_t)sent;
		if (recent_bytes > MOST_RECENT_BYTES)
			answered_lsn = sent_lsn;
	}
	return sent;
}

EXPORT ssize_t recv(int fd, void *bytes, size_t length, int flags)
{
	ready();
	disk_check_subscriber();
	ssize_t got = handoff_read(fd, bytes, length, flags);
	if (channel_reads(fd, got > 0))
		return channel_read(fd, bytes, length, flags);
	if (got > 0)
		return got;
	if (fd != client_fd || !is_unanswered())
		return tunnel_recv(fd, bytes, length, flags);
	got = tunnel_recv(fd, bytes, length, flags);
	if (got < 0 && errno == EAGAIN) {
		if (wait_for_client())
			got = tunnel_recv(fd, bytes, length, flags);
		else
			errno = EAGAIN;
	} else if (got > 1) {
		read_answer(bytes, (size_t)got);
	}
	return got;
}

EXPORT int epoll_wait(int epoll, struct epoll_event *events, int most, int timeout)
{
	ready();
	handoff_sleep();
	/* Any check for interrupts can poll the client's connection, without a timeout. */
	if (timeout != 0)
		buffers_follow();
	memory_limit_sleep();
	positions_sleep();
	if (client_fd >= 0 && is_unanswered() && (timeout < 0 || timeout > MOST_WAIT_MS))
		wait_for_client();
	return borrow_epoll_wait(epoll, events, most, timeout);
}

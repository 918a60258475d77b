/*
 * The private messages between the connection pool and its backends (proxy/pool/session/channel.ts). They travel on the
 * backend's ordinary connection, in both directions:
 *
 *   u8   '~'
 *   u32  length, big-endian, including itself
 *   u8   kind
 *   ...  payload, without encoding conversion
 *
 * The shim removes the pool's messages from the input before Postgres reads it. They are not SQL, so they need no
 * snapshot, ignore the session's timeouts, and do not appear in logs or statistics.
 *
 * A backend belongs to the pool if the first byte on its Unix socket is POOL_MARKER. No client can send that byte: it
 * would begin a startup packet of an invalid length, which the proxy rejects. The pool does not forward '~' messages
 * from or to its clients, and SQL cannot produce one. Both sides can therefore trust the channel. Other backends get
 * no hooks.
 */
#include <arpa/inet.h>
#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "channel.h"
#include "hooks.h"
#include "../server.h"
#include "../shim.h"

#define PRIVATE '~'
#define HEADER_BYTES 5
#define READ_BYTES 8192
/* Limit on the input that channel_ask() buffers while it waits for the pool's response. */
#define READ_AHEAD_BYTES_MAX (64 << 20)
#define INTERRUPT_CHECK_MS 100

static enum { UNDECIDED, DIRECT, LOGGING_IN, OPEN } state;
static const PQcommMethods *postgres_output;
/* Postgres has read `input` up to `input_at`. The message that it is reading has `message_left` more bytes. */
static struct bytes input;
static size_t input_at, message_left;
static bool is_discarding;

static void reserve(struct bytes *buffer, size_t more)
{
	if (buffer->data != NULL && buffer->capacity - buffer->length >= more)
		return;
	size_t capacity = 2 * (buffer->length + more) + 1;
	char *data = realloc(buffer->data, capacity);
	if (data == NULL)
		raise_error(FATAL, ERRCODE_OUT_OF_MEMORY, "out of memory for the state of a pooled session");
	buffer->data = data;
	buffer->capacity = capacity;
}

void bytes_add(struct bytes *to, const void *data, size_t length)
{
	reserve(to, length);
	if (length > 0)
		memcpy(to->data + to->length, data, length);
	to->length += length;
}

bool bytes_equal(const struct bytes *bytes, const void *data, size_t length)
{
	return bytes->length == length && (length == 0 || memcmp(bytes->data, data, length) == 0);
}

bool channel_is_open(void) { return state == OPEN; }

bool channel_is_pooled(void) { return state == LOGGING_IN || state == OPEN; }

void channel_flush(void) { postgres_output->flush(); }

void channel_discard(void) { is_discarding = true; }

void channel_send(char kind, const void *payload, size_t length)
{
	static struct bytes message;
	if (state != OPEN)
		return;
	message.length = 0;
	bytes_add(&message, &kind, 1);
	bytes_add(&message, payload, length);
	postgres_output->putmessage(PRIVATE, message.data, message.length);
}

static int put_message(char type, const char *body, size_t length)
{
	if (state == OPEN) {
		session_before_message(type, body);
	} else if (type == 'Z') {
		session_open();
		state = OPEN;
	}
	return postgres_output->putmessage(type, body, length);
}

/* The size of the protocol message that begins at offset `at` of the input buffer, or 0 if its header is incomplete. */
static size_t message_size(size_t at)
{
	uint32_t length;
	if (at + HEADER_BYTES > input.length)
		return 0;
	memcpy(&length, input.data + at + 1, sizeof length);
	return (size_t)ntohl(length) + 1;
}

static ssize_t fill_input(int fd, int flags)
{
	if (input_at > 0) {
		input.length -= input_at;
		memmove(input.data, input.data + input_at, input.length);
		input_at = 0;
	}
	reserve(&input, READ_BYTES);
	ssize_t got = tunnel_recv(fd, input.data + input.length, READ_BYTES, flags);
	if (got > 0)
		input.length += (size_t)got;
	return got;
}

/*
 * Copies buffered socket input to Postgres, and handles the pool's private messages on the way. A private message is
 * handled only once Postgres has consumed all input before it and asks for more.
 */
static size_t drain_input(char *to, size_t room)
{
	size_t given = 0;
	while (given < room && input_at < input.length) {
		if (message_left == 0) {
			size_t size = message_size(input_at);
			const char *message = input.data + input_at;
			if (size == 0 || (*message == PRIVATE && (given > 0 || input_at + size > input.length)))
				break;
			if (*message == PRIVATE) {
				input_at += size;
				is_discarding = false;
				session_receive(message[HEADER_BYTES], message + HEADER_BYTES + 1, size - HEADER_BYTES - 1);
				continue;
			}
			message_left = size;
		}
		size_t count = input.length - input_at;
		count = count < message_left ? count : message_left;
		if (!is_discarding) {
			count = count < room - given ? count : room - given;
			memcpy(to + given, input.data + input_at, count);
			given += count;
		}
		input_at += count;
		message_left -= count;
	}
	return given;
}

static bool is_unix_socket(int fd)
{
	struct sockaddr_storage address;
	socklen_t length = sizeof address;
	return getsockname(fd, (struct sockaddr *)&address, &length) == 0 && address.ss_family == AF_UNIX;
}

static ssize_t read_first(int fd, unsigned char *bytes, size_t length, int flags)
{
	static PQcommMethods methods;
	ssize_t got = tunnel_recv(fd, bytes, length, flags);
	if (got <= 0)
		return got;
	state = bytes[0] == POOL_MARKER && is_unix_socket(fd) ? LOGGING_IN : DIRECT;
	if (state == DIRECT)
		return got;
	postgres_output = PqCommMethods;
	methods = *postgres_output;
	methods.putmessage = put_message;
	PqCommMethods = &methods;
	memmove(bytes, bytes + 1, (size_t)--got);
	return got > 0 ? got : tunnel_recv(fd, bytes, length, flags);
}

bool channel_reads(int fd, bool is_handed_off)
{
	if (state == DIRECT || &MyProcPort == NULL || MyProcPort == NULL || fd != MyProcPort->sock)
		return false;
	if (is_handed_off)
		state = DIRECT;
	return state == UNDECIDED || state == OPEN;
}

ssize_t channel_read(int fd, void *bytes, size_t length, int flags)
{
	if (state == UNDECIDED)
		return read_first(fd, bytes, length, flags);
	for (;;) {
		size_t given = drain_input(bytes, length);
		if (given > 0)
			return (ssize_t)given;
		ssize_t got = fill_input(fd, flags);
		if (got <= 0)
			return got;
	}
}

static void wait_for_input(void)
{
	if (input.length - input_at > READ_AHEAD_BYTES_MAX)
		raise_error(ERROR, ERRCODE_OUT_OF_MEMORY,
		            "more than 64 MB of pipelined input precede the connection pool's answer");
	struct pollfd pool = {.fd = MyProcPort->sock, .events = POLLIN};
	/* Read before waiting, because poll does not see the input that a tunnel has buffered. */
	ssize_t got = fill_input(pool.fd, MSG_DONTWAIT);
	if (got == 0 || (got < 0 && errno != EAGAIN && errno != EINTR))
		raise_error(FATAL, ERRCODE_CONNECTION_FAILURE, "the connection to the pool was lost");
	if (got > 0)
		return;
	poll(&pool, 1, INTERRUPT_CHECK_MS);
	if (InterruptPending)
		ProcessInterrupts();
}

void channel_ask(char kind, const char *question, struct bytes *answer)
{
	channel_send(kind, question, strlen(question));
	postgres_output->flush();
	/*
	 * Skip over any pipelined messages of the client that precede the pool's response. They stay in the input buffer
	 * for Postgres.
	 */
	for (size_t skipped = message_left;;) {
		size_t at = input_at + skipped, size = message_size(at);
		if (size == 0 || at + size > input.length) {
			wait_for_input();
		} else if (input.data[at] != PRIVATE || input.data[at + HEADER_BYTES] != kind) {
			skipped += size;
		} else {
			answer->length = 0;
			bytes_add(answer, input.data + at + HEADER_BYTES + 1, size - HEADER_BYTES - 1);
			input.length -= size;
			memmove(input.data + at, input.data + at + size, input.length - at);
			return;
		}
	}
}

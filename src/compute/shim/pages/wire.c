/*
 * The connection to the pageserver: one TCP connection per process, opened on the first miss. A forked child closes its
 * parent's socket and opens its own.
 *
 *   client: {u32 magic "STRP", u16 version, u16 token length, token, 32 bytes of timeline id in hex}
 *   server: {u32 status, u32 message length, message}
 *   then requests and responses as in format.h, responses in the order of requests
 *
 * The socket is blocking, with a receive timeout of one tick so that deadlines and interrupts are checked. Any error,
 * unexpected response or abandoned wait drops the connection, so a late response is never read. The outstanding
 * requests are retried on a new connection.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#include "../privileges/privileges.h"
#include "pages.h"

/* TCP_USER_TIMEOUT: a dead peer is detected when sent data stays unacknowledged for this long. */
#define USER_TIMEOUT_MS 10000
#define TICK_MS 100
#define CONNECT_TIMEOUT_MS 5000
#define MAX_TOKEN_BYTES 4096

static struct {
	int fd;
	pid_t pid;
	ino_t inode; /* identifies the socket, because a forked child may have reused its descriptor number */
	uint64_t generation;
	int64_t refusal_logged_ms;
} connection = {.fd = -1};

void pause_ms(int64_t duration_ms)
{
	struct timespec duration = {.tv_sec = duration_ms / 1000, .tv_nsec = duration_ms % 1000 * 1000000};
	nanosleep(&duration, NULL);
}

int64_t now_ms(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

bool is_orphaned(void) { return config.postmaster != 0 && getpid() != config.postmaster && !is_postmasters_child(); }

bool is_overdue(int64_t deadline_ms) { return now_ms() >= deadline_ms || is_orphaned() || interrupt_is_possible(); }

/* Closes the socket, unless other code has already closed it and reused its descriptor number. */
static void forget_connection(void)
{
	struct stat status;
	if (fstat(connection.fd, &status) == 0 && S_ISSOCK(status.st_mode) && status.st_ino == connection.inode)
		real.close(connection.fd);
	connection.fd = -1;
	connection.generation++;
}

/* Drops a connection that this process inherited through fork. */
static void leave_parents_connection(void)
{
	if (connection.fd >= 0 && connection.pid != getpid())
		forget_connection();
}

int wire_fd(void) { return connection.fd >= 0 && connection.pid == getpid() ? connection.fd : -1; }

uint64_t wire_generation(void)
{
	leave_parents_connection();
	return connection.generation;
}

void wire_drop(void)
{
	leave_parents_connection();
	if (connection.fd >= 0)
		forget_connection();
}

enum wire_result wire_send(const void *bytes, size_t length, int64_t deadline_ms)
{
	const char *at = bytes;
	while (length > 0) {
		ssize_t sent = real.send(connection.fd, at, length, MSG_NOSIGNAL);
		if (sent > 0) {
			at += sent;
			length -= (size_t)sent;
			continue;
		}
		if (sent < 0 && (errno == EINTR || errno == EAGAIN) && !is_overdue(deadline_ms))
			continue;
		wire_drop();
		return WIRE_LOST;
	}
	return WIRE_OK;
}

enum wire_result wire_receive(void *bytes, size_t length, int64_t deadline_ms)
{
	char *at = bytes;
	while (length > 0) {
		ssize_t got = real.recv(connection.fd, at, length, MSG_WAITALL);
		if (got > 0) {
			at += got;
			length -= (size_t)got;
			continue;
		}
		if (got < 0 && (errno == EINTR || errno == EAGAIN) && !is_overdue(deadline_ms))
			continue;
		wire_drop();
		return WIRE_LOST;
	}
	return WIRE_OK;
}

/* Returns a connected socket, or -1. */
static int connect_to(const struct sockaddr *address, socklen_t length, int64_t deadline_ms)
{
	int fd = socket(address->sa_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
	if (fd < 0)
		return -1;
	if (outgoing_connect(fd, address, length) != 0) {
		int error = errno;
		if (deadline_ms > now_ms() + CONNECT_TIMEOUT_MS)
			deadline_ms = now_ms() + CONNECT_TIMEOUT_MS;
		while (error == EINPROGRESS || error == EINTR) {
			struct pollfd waited = {.fd = fd, .events = POLLOUT};
			int ready = poll(&waited, 1, TICK_MS);
			if ((ready == 0 || (ready < 0 && errno == EINTR)) && !is_overdue(deadline_ms))
				continue;
			socklen_t size = sizeof error;
			if (ready <= 0 || getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &size) != 0)
				error = ETIMEDOUT;
		}
		if (error != 0) {
			real.close(fd);
			return -1;
		}
	}
	int on = 1, user_timeout = USER_TIMEOUT_MS, idle_s = 10, interval_s = 5, probes = 3;
	struct timeval tick = {.tv_usec = TICK_MS * 1000};
	real.fcntl(fd, F_SETFL, real.fcntl(fd, F_GETFL) & ~O_NONBLOCK);
	setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
	setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &user_timeout, sizeof user_timeout);
	setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on);
	setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle_s, sizeof idle_s);
	setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &interval_s, sizeof interval_s);
	setsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &probes, sizeof probes);
	setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &tick, sizeof tick);
	setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &tick, sizeof tick);
	return fd;
}

static int connect_to_host(int64_t deadline_ms)
{
	int port = 0;
	for (const char *digit = config.port; *digit >= '0' && *digit <= '9' && port < 65536; digit++)
		port = port * 10 + (*digit - '0');
	struct sockaddr_in v4 = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
	if (inet_pton(AF_INET, config.host, &v4.sin_addr) == 1)
		return connect_to((struct sockaddr *)&v4, sizeof v4, deadline_ms);
	struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *found = NULL;
	if (outgoing_resolve(config.host, config.port, &hints, &found) != 0)
		return -1;
	int fd = -1;
	for (struct addrinfo *each = found; each != NULL && fd < 0; each = each->ai_next)
		fd = connect_to(each->ai_addr, each->ai_addrlen, deadline_ms);
	freeaddrinfo(found);
	return fd;
}

/*
 * Builds the first message of a pageserver connection, and returns its length. Returns 0 if the token cannot be read.
 */
static size_t make_hello(uint8_t *hello)
{
	uint8_t *token = hello + 8;
	int fd = real.open(config.token_file, O_RDONLY | O_CLOEXEC);
	if (fd < 0)
		return 0;
	ssize_t length = real.read(fd, token, MAX_TOKEN_BYTES);
	real.close(fd);
	while (length > 0 && (token[length - 1] == '\n' || token[length - 1] == ' '))
		length--;
	if (length <= 0)
		return 0;
	uint32_t magic = HELLO_MAGIC;
	uint16_t version = HELLO_VERSION, token_length = (uint16_t)length;
	memcpy(hello, &magic, 4);
	memcpy(hello + 4, &version, 2);
	memcpy(hello + 6, &token_length, 2);
	memcpy(token + length, config.timeline, TIMELINE_HEX_LENGTH);
	return 8 + (size_t)length + TIMELINE_HEX_LENGTH;
}

static void log_refusal(const char *reason)
{
	if (log_is_due(&connection.refusal_logged_ms))
		shim_log("the pageserver at %s:%s refused the connection: %s", config.host, config.port, reason);
}

static bool server_has_hints, server_is_repairing;

/* Returns true if the space-separated list `features` contains `name`. */
static bool has_feature(const char *features, const char *name)
{
	size_t length = strlen(name);
	for (const char *at = features; (at = strstr(at, name)) != NULL; at += length)
		if ((at == features || at[-1] == ' ') && (at[length] == '\0' || at[length] == ' '))
			return true;
	return false;
}

/*
 * Returns the request flags that tell the pageserver which hint bits it is allowed to set in pages fetched at `lsn`. Up
 * to the compute's start LSN, all hint bits are allowed. After that LSN, only those of old transactions are allowed.
 * The reason is that storage can have a recent transaction's commit while this compute still sees the transaction as
 * running, as during COMMIT PREPARED.
 */
uint32_t wire_hints(uint64_t lsn)
{
	return !server_has_hints ? 0 : lsn <= map->start_lsn ? OP_HINTS_ALL : OP_HINTS_OLD;
}

enum wire_result wire_connect(int64_t deadline_ms)
{
	leave_parents_connection();
	if (connection.fd >= 0)
		return WIRE_OK;
	uint8_t hello[8 + MAX_TOKEN_BYTES + TIMELINE_HEX_LENGTH];
	size_t length = make_hello(hello);
	if (length == 0) {
		log_refusal("the token file is empty");
		return WIRE_REFUSED;
	}
	int fd = connect_to_host(deadline_ms);
	if (fd < 0)
		return WIRE_LOST;
	struct stat status;
	connection.fd = fd;
	connection.pid = getpid();
	connection.inode = fstat(fd, &status) == 0 ? status.st_ino : 0;
	struct hello_reply reply;
	char message[256];
	if (wire_send(hello, length, deadline_ms) != WIRE_OK || wire_receive(&reply, sizeof reply, deadline_ms) != WIRE_OK)
		return WIRE_LOST;
	if (reply.message_length > MAX_MESSAGE_BYTES) {
		wire_drop();
		return WIRE_LOST;
	}
	uint32_t shown = 0;
	for (uint32_t left = reply.message_length; left > 0;) {
		uint32_t part = left < sizeof message - 1 ? left : (uint32_t)sizeof message - 1;
		char ignored[sizeof message];
		if (wire_receive(shown == 0 ? message : ignored, part, deadline_ms) != WIRE_OK)
			return WIRE_LOST;
		if (shown == 0)
			shown = part;
		left -= part;
	}
	message[shown] = '\0';
	server_has_hints = has_feature(message, "hints");
	server_is_repairing = has_feature(message, "repairing");
	if (reply.status == 0)
		return WIRE_OK;
	wire_drop();
	log_refusal(message);
	return WIRE_REFUSED;
}

bool wire_is_repairing(int64_t deadline_ms)
{
	wire_drop();
	return wire_connect(deadline_ms) == WIRE_OK && server_is_repairing;
}

enum wire_result wire_get_pages(struct page_request request, uint8_t *pages, int64_t deadline_ms)
{
	struct page_response response;
	request.op = OP_GET_PAGES;
	enum wire_result result = wire_connect(deadline_ms);
	if (result == WIRE_OK)
		result = wire_send(&request, sizeof request, deadline_ms);
	if (result == WIRE_OK)
		result = wire_receive(&response, sizeof response, deadline_ms);
	if (result != WIRE_OK)
		return result;
	if (response.request_id == request.request_id && response.status == 0 &&
	    response.length == request.count * PAGE_SIZE_BYTES)
		return wire_receive(pages, response.length, deadline_ms);
	wire_drop();
	return WIRE_REFUSED;
}

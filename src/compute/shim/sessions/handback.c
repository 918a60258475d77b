/*
 * Returns a TLS client to the proxy when its first packet is not meant for this Postgres.
 *
 * The proxy hands off a TLS client before it can read that packet (handoff.c). These packets need the proxy:
 *
 * - A cancel request. Its session can be on another compute, for example on another replica of the endpoint.
 * - A startup packet with a point in time (`neon_lsn:` or `neon_timestamp:`), which another compute serves.
 * - A startup packet whose user name has a suffix for the proxy (api/access/login-names.ts). A suffix that only names
 *   this endpoint is removed instead.
 *
 * The TLS state cannot leave this process, so the process becomes a tunnel and never starts a session. It sends this
 * on the handoff connection, and then copies decrypted bytes in both directions until the proxy closes the connection:
 *
 *   u8    2
 *   u32   length of the certificate, big-endian
 *   bytes the certificate that the client was shown, in DER, for channel binding
 *   bytes what the client sends, starting with its first packet
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <link.h>
#include <poll.h>
#include <signal.h>
#include <stdint.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "../buffers/buffers.h"
#include "hooks.h"

#define LENGTH_BYTES 4
#define MIN_PACKET_BYTES 8
#define MAX_PACKET_BYTES (MAX_STARTUP_PACKET_LENGTH + LENGTH_BYTES)
#define SSL_ERROR_WANT_READ 2
#define SSL_ERROR_WANT_WRITE 3
#define KNOWN_CALLERS 8

/* The functions of the OpenSSL library that Postgres is linked with. */
extern int SSL_write(void *ssl, const void *bytes, int length) __attribute__((weak));
extern int SSL_get_error(const void *ssl, int result) __attribute__((weak));
extern int SSL_shutdown(void *ssl) __attribute__((weak));
extern void *SSL_get_certificate(const void *ssl) __attribute__((weak));
extern int i2d_X509(void *certificate, unsigned char **der) __attribute__((weak));

typedef int ssl_read_function(void *ssl, void *bytes, int length);

/* Bytes from `start` to `end` have been received and not yet passed on. */
struct buffer {
	int start, end;
	unsigned char bytes[16384];
};

/*
 * The buffer for a TLS client's decrypted input. It first collects the client's first packet. If this process then
 * becomes a tunnel to the proxy, all further input passes through it too.
 */
static struct buffer from_client;
static bool is_inspected;

/*
 * Returns the real SSL_read of the OpenSSL version that `caller` is linked with. The lookup is per caller because an
 * extension can link a different version than Postgres does.
 */
static ssl_read_function *ssl_read_of(void *caller)
{
	static __thread struct {
		void *caller;
		ssl_read_function *function;
	} known[KNOWN_CALLERS];
	static __thread unsigned count;
	for (int i = 0; i < KNOWN_CALLERS; i++)
		if (known[i].caller == caller)
			return known[i].function;
	int error = errno;
	Dl_info info;
	struct link_map *object;
	void *library = NULL, *found = NULL;
	if (dladdr1(caller, &info, (void **)&object, RTLD_DL_LINKMAP) != 0 && object->l_name[0] != '\0')
		library = dlopen(object->l_name, RTLD_LAZY | RTLD_NOLOAD);
	if (library != NULL) {
		found = dlsym(library, "SSL_read");
		dlclose(library);
	}
	unsigned slot = count++ % KNOWN_CALLERS;
	known[slot].caller = caller;
	*(void **)&known[slot].function = found != NULL ? found : dlsym(RTLD_NEXT, "SSL_read");
	errno = error;
	return known[slot].function;
}

static uint32_t packet_word(int offset)
{
	uint32_t word;
	memcpy(&word, from_client.bytes + offset, sizeof word);
	return ntohl(word);
}

/*
 * Returns how many bytes of the client's first packet are missing. An invalid length counts as a whole packet, which
 * Postgres rejects.
 */
static int missing_bytes(void)
{
	if (from_client.end < LENGTH_BYTES)
		return LENGTH_BYTES - from_client.end;
	uint32_t length = packet_word(0);
	return length < MIN_PACKET_BYTES || length > MAX_PACKET_BYTES ? 0 : (int)length - from_client.end;
}

static bool packet_has(const char *text)
{
	return memmem(from_client.bytes, (size_t)from_client.end, text, strlen(text)) != NULL;
}

/* Returns the user name in the client's startup packet, or NULL. The buffer's bytes after the packet are zeros. */
static char *user_name(void)
{
	char *name = (char *)from_client.bytes + MIN_PACKET_BYTES, *end = (char *)from_client.bytes + from_client.end;
	while (name < end && *name != '\0') {
		char *value = name + strlen(name) + 1, *next = value + strlen(value) + 1;
		if (next <= end && strcmp(name, "user") == 0)
			return value;
		name = next;
	}
	return NULL;
}

static void remove_own_endpoint(char *user)
{
	char *suffix = strrchr(user, '.');
	if (suffix == NULL || !handoff_is_own_endpoint(suffix + 1))
		return;
	char *rest = suffix + strlen(suffix);
	memmove(suffix, rest, (size_t)((char *)from_client.bytes + from_client.end - rest));
	from_client.end -= (int)(rest - suffix);
	uint32_t length = htonl((uint32_t)from_client.end);
	memcpy(from_client.bytes, &length, sizeof length);
}

/*
 * Returns true if the client's first packet is a cancel request, or seems to have a point in time or a suffix for the
 * proxy. A text search is enough: the proxy parses the packet properly, and after a false match relays the client back
 * to this Postgres.
 */
static bool is_for_proxy(void)
{
	if (from_client.end < MIN_PACKET_BYTES)
		return false;
	if (packet_word(LENGTH_BYTES) == CANCEL_REQUEST_CODE || packet_has("neon_lsn:") || packet_has("neon_timestamp:"))
		return true;
	char *user = user_name();
	if (user == NULL)
		return false;
	if (strstr(user, ".strata-") != NULL)
		return true;
	remove_own_endpoint(user);
	return strstr(user, ".ep-") != NULL;
}

static bool send_whole(int proxy, const void *bytes, size_t length)
{
	return real.send(proxy, bytes, length, MSG_NOSIGNAL) == (ssize_t)length;
}

static bool announce(void *ssl, int proxy)
{
	unsigned char *der = NULL;
	int length = i2d_X509(SSL_get_certificate(ssl), &der);
	uint32_t word = htonl((uint32_t)length);
	return length > 0 && send_whole(proxy, "\2", 1) && send_whole(proxy, &word, sizeof word) &&
	       send_whole(proxy, der, (size_t)length);
}

/*
 * After a failed TLS call, returns the poll event to wait for before retrying the call. Returns 0 if the connection has
 * ended.
 */
static short awaited_events(void *ssl, int result)
{
	int error = SSL_get_error(ssl, result);
	return error == SSL_ERROR_WANT_READ ? POLLIN : error == SSL_ERROR_WANT_WRITE ? POLLOUT : 0;
}

struct tunnel {
	void *ssl;
	ssl_read_function *ssl_read;
	struct buffer to_client;
	bool has_client_ended;
	/* The poll events to wait for on the client's and the proxy's sockets. */
	short client_events, proxy_events;
	int client, proxy;
};

/* Copies available bytes from the client to the proxy. Returns true if it copied any. */
static bool forward(struct tunnel *tunnel)
{
	struct buffer *buffer = &from_client;
	if (tunnel->has_client_ended)
		return false;
	if (buffer->start < buffer->end) {
		size_t length = (size_t)(buffer->end - buffer->start);
		ssize_t sent = real.send(tunnel->proxy, buffer->bytes + buffer->start, length, MSG_DONTWAIT | MSG_NOSIGNAL);
		if (sent > 0)
			buffer->start += (int)sent;
		else if (errno == EAGAIN)
			tunnel->proxy_events |= POLLOUT;
		else
			/*
			 * Sending to the proxy has failed. Stop reading from the client, but do not exit: the proxy's last message
			 * to the client may still be in transit.
			 */
			tunnel->has_client_ended = true;
		return sent > 0;
	}
	int got = tunnel->ssl_read(tunnel->ssl, buffer->bytes, sizeof buffer->bytes);
	if (got > 0) {
		buffer->start = 0;
		buffer->end = got;
		return true;
	}
	short events = awaited_events(tunnel->ssl, got);
	tunnel->client_events |= events;
	if (events == 0) {
		tunnel->has_client_ended = true;
		shutdown(tunnel->proxy, SHUT_WR);
	}
	return false;
}

/*
 * Copies available bytes from the proxy to the client. Returns true if it copied any. Exits the process when either
 * side has closed.
 */
static bool answer(struct tunnel *tunnel)
{
	struct buffer *buffer = &tunnel->to_client;
	if (buffer->start < buffer->end) {
		int sent = SSL_write(tunnel->ssl, buffer->bytes + buffer->start, buffer->end - buffer->start);
		if (sent > 0) {
			buffer->start += sent;
			return true;
		}
		short events = awaited_events(tunnel->ssl, sent);
		if (events == 0)
			_exit(0);
		tunnel->client_events |= events;
		return false;
	}
	ssize_t got = real.recv(tunnel->proxy, buffer->bytes, sizeof buffer->bytes, MSG_DONTWAIT);
	if (got > 0) {
		buffer->start = 0;
		buffer->end = (int)got;
		return true;
	}
	if (got == 0 || errno != EAGAIN) {
		SSL_shutdown(tunnel->ssl);
		_exit(0);
	}
	tunnel->proxy_events |= POLLIN;
	return false;
}

/*
 * Relays bytes between the client and the proxy. The process has not touched shared memory, so it can exit at any time,
 * as it does on SIGTERM.
 */
static _Noreturn void run_tunnel(struct tunnel *tunnel)
{
	sigset_t timeouts; /* Block SIGALRM, so that Postgres' authentication_timeout does not end the tunnel. */
	sigemptyset(&timeouts);
	sigaddset(&timeouts, SIGALRM);
	sigprocmask(SIG_BLOCK, &timeouts, NULL);
	processes_leave();
	for (;;) {
		tunnel->client_events = tunnel->proxy_events = 0;
		bool has_forwarded = forward(tunnel);
		if (answer(tunnel) || has_forwarded)
			continue;
		struct pollfd awaited[] = {
		    {.fd = postmaster_alive_fds[POSTMASTER_FD_WATCH], .events = POLLIN},
		    {.fd = tunnel->client_events != 0 ? tunnel->client : -1, .events = tunnel->client_events},
		    {.fd = tunnel->proxy_events != 0 ? tunnel->proxy : -1, .events = tunnel->proxy_events},
		};
		if (poll(awaited, sizeof awaited / sizeof *awaited, -1) > 0 && awaited[0].revents != 0)
			_exit(1);
	}
}

/*
 * Wraps OpenSSL's SSL_read. Postgres' first call reads the client's first packet, which the shim inspects to decide
 * whether the proxy must handle the client.
 */
EXPORT int SSL_read(void *ssl, void *bytes, int length)
{
	ssl_read_function *ssl_read = ssl_read_of(__builtin_return_address(0));
	int client, proxy;
	if (!is_inspected && handoff_is_tls(&client, &proxy)) {
		for (int missing; (missing = missing_bytes()) > 0;) {
			int got = ssl_read(ssl, from_client.bytes + from_client.end, missing);
			if (got <= 0)
				return got;
			from_client.end += got;
		}
		is_inspected = true;
		if (is_for_proxy() && announce(ssl, proxy))
			run_tunnel(&(struct tunnel){.ssl = ssl, .ssl_read = ssl_read, .client = client, .proxy = proxy});
	}
	int held = from_client.end - from_client.start;
	if (held == 0)
		return ssl_read(ssl, bytes, length);
	int given = held < length ? held : length;
	memcpy(bytes, from_client.bytes + from_client.start, (size_t)given);
	from_client.start += given;
	return given;
}

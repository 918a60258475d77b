/*
 * Socket handoff from the proxy. The proxy identifies a client's endpoint, and then passes the client's socket to the
 * postmaster, which serves it like a direct connection. TLS, authentication, cancel requests and all later traffic pass
 * only between Postgres and the client.
 *
 * The proxy connects to the server's Unix socket from a named socket, which no other client uses. It sends one message
 * that carries the client's descriptor (SCM_RIGHTS):
 *
 *   u32 answered   the number of leading bytes (an SSLRequest) that the proxy has already answered; Postgres' own
 *                  one-byte response is suppressed. The flag LACKS_ENDPOINT says that the client named no endpoint.
 *   origin         only if the top bit of `answered` is set: the client's port (u16, big-endian) and its address as
 *                  text (46 bytes, padded with zeros). A cluster agent's gateway sends it, because the socket's
 *                  peer is a proxy.
 *   bytes          everything that the client has sent so far
 *
 * `accept` returns the client's descriptor in place of the proxy's, and acknowledges the handoff with one byte (0). The
 * handoff connection stays open until the client's session has begun, been rejected or disconnected, so closing it
 * notifies the proxy. Before it closes, a byte (1) reports a wrong password. The bytes that the proxy has read are
 * returned by the first reads from the socket, one packet at a time, because Postgres rejects a client that sends more
 * before it has a response.
 *
 * A client with an origin is on a different host than the proxy that receives its cancel requests. After
 * authentication, the handoff connection therefore carries a byte (3), the length of the cancel key (u8), and the key
 * as in BackendKeyData.
 *
 * With TLS, `options` that are meant for the proxy (`endpoint=ep-…` or `project=ep-…`) reach Postgres. If the option
 * names this endpoint, the shim rewrites it to a harmless custom setting. If it names another endpoint, Postgres
 * rejects it as an unknown argument.
 *
 * A TLS client whose first packet needs the proxy is returned on the same connection (handback.c).
 *
 * If `answered` is IS_TUNNEL, the socket is a tunnel from a cluster's proxy, and `bytes` are its ticket and its
 * ClientHello. It is acknowledged in the same way, and tunnel.c serves it from then on.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <ctype.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

#include "../privileges/privileges.h"
#include "../server.h"
#include "hooks.h"

#define NEXT(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))
#define MOST_BYTES 16384 /* the most bytes that the proxy sends with a handoff */
/*
 * How long to wait for the proxy's handoff message after accepting its connection. The message normally follows at
 * once, but never arrives if the proxy dies in between.
 */
#define MESSAGE_TIMEOUT_MS 1000
#define MOST_NAME 100
#define HAS_ORIGIN 0x80000000u
#define IS_TUNNEL 0x40000000u
#define LACKS_ENDPOINT 0x20000000u

struct origin {
	uint16_t port;
	char address[INET6_ADDRSTRLEN];
};

static void (*others_hook)(void *port, int status);

/* In the postmaster, the most recently accepted handoff. In a backend, the handoff of its own client. */
static struct {
	int client;
	int proxy;
	uint32_t answered;
	bool is_tls;
	bool lacks_endpoint;
	bool has_origin;
	struct origin origin;
	size_t length;
	size_t read;
	unsigned char bytes[sizeof(struct origin) + MOST_BYTES];
} handed = {.client = -1, .proxy = -1};

/*
 * The comma-separated endpoint IDs under which clients reach this compute. An extra read replica has two: its own, and
 * that of the read-only endpoint whose load it shares.
 */
static char endpoint[2 * MOST_NAME];

void handoff_load(void)
{
	const char *value = getenv("STRATA_ENDPOINT");
	if (value != NULL && strlen(value) < sizeof endpoint)
		strcpy(endpoint, value);
}

static void leave_proxy(void)
{
	if (handed.proxy >= 0)
		real.close(handed.proxy);
	handed.proxy = -1;
}

static void report_cancel_key(void)
{
	bool is_array = &MyCancelKeyLength != NULL;
	size_t length = is_array ? (size_t)MyCancelKeyLength : sizeof(uint32_t);
	if (MyCancelKey == NULL || length > MAX_CANCEL_KEY_LENGTH)
		return;
	uint32_t words[] = {htonl((uint32_t)getpid()), 0};
	memcpy(&words[1], MyCancelKey, sizeof words[1]);
	words[1] = htonl(words[1]);
	unsigned char report[2 + sizeof words[0] + MAX_CANCEL_KEY_LENGTH] = {3, (unsigned char)(sizeof words[0] + length)};
	memcpy(report + 2, words, sizeof words);
	if (is_array)
		memcpy(report + 2 + sizeof words[0], MyCancelKey, length);
	real.send(handed.proxy, report, 2 + (size_t)report[1], MSG_DONTWAIT | MSG_NOSIGNAL);
}

static void rewrite_options(char **options);

static void password_tried(void *port, int status)
{
	if (others_hook != NULL)
		others_hook(port, status);
	if (status == STATUS_ERROR && handed.proxy >= 0)
		real.send(handed.proxy, "\1", 1, MSG_DONTWAIT | MSG_NOSIGNAL);
	if (status == STATUS_OK && handed.proxy >= 0 && handed.has_origin)
		report_cancel_key();
	if (status == STATUS_OK && handed.client >= 0 && server_major() >= 19)
		rewrite_options(Port_cmdline_options(port));
}

/* Receives the handoff message. Returns the client's descriptor, or -1 if the proxy sent none. */
static int take_client(int proxy)
{
	_Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(int))];
	struct iovec parts[] = {{&handed.answered, sizeof handed.answered}, {handed.bytes, sizeof handed.bytes}};
	struct msghdr message = {
	    .msg_iov = parts, .msg_iovlen = 2, .msg_control = control, .msg_controllen = sizeof control};
	struct timeval timeout = {.tv_sec = MESSAGE_TIMEOUT_MS / 1000};
	setsockopt(proxy, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
	ssize_t length = recvmsg(proxy, &message, MSG_CMSG_CLOEXEC);
	struct cmsghdr *rights = CMSG_FIRSTHDR(&message);
	if (length < (ssize_t)sizeof handed.answered || rights == NULL || rights->cmsg_type != SCM_RIGHTS)
		return -1;
	int client;
	memcpy(&client, CMSG_DATA(rights), sizeof client);
	handed.length = (size_t)length - sizeof handed.answered;
	handed.read = 0;
	handed.has_origin = (handed.answered & HAS_ORIGIN) != 0 && handed.length >= sizeof handed.origin;
	handed.lacks_endpoint = (handed.answered & LACKS_ENDPOINT) != 0;
	handed.answered &= ~(HAS_ORIGIN | LACKS_ENDPOINT);
	if (handed.has_origin) {
		memcpy(&handed.origin, handed.bytes, sizeof handed.origin);
		handed.origin.address[sizeof handed.origin.address - 1] = '\0';
		handed.length -= sizeof handed.origin;
		memmove(handed.bytes, handed.bytes + sizeof handed.origin, handed.length);
	}
	handed.is_tls = handed.answered > 0;
	return client;
}

/* Like getpeername, but returns the client address that came with the socket handoff, if there is one. */
static int client_address(int client, struct sockaddr *address, socklen_t *length)
{
	if (!handed.has_origin)
		return getpeername(client, address, length);
	struct sockaddr_in v4 = {.sin_family = AF_INET, .sin_port = handed.origin.port};
	struct sockaddr_in6 v6 = {.sin6_family = AF_INET6, .sin6_port = handed.origin.port};
	bool is_v4 = inet_pton(AF_INET, handed.origin.address, &v4.sin_addr) == 1;
	if (*length < sizeof v6 || (!is_v4 && inet_pton(AF_INET6, handed.origin.address, &v6.sin6_addr) != 1))
		return -1;
	*length = is_v4 ? sizeof v4 : sizeof v6;
	memcpy(address, is_v4 ? (void *)&v4 : (void *)&v6, *length);
	return 0;
}

static void acknowledge(int proxy)
{
	fcntl(proxy, F_SETFD, FD_CLOEXEC);
	real.send(proxy, "", 1, MSG_DONTWAIT | MSG_NOSIGNAL);
}

/*
 * Returns the descriptor that `accept` returns for a tunnel. A handoff that is not acknowledged makes the agent relay
 * the tunnel. Postgres then gets an empty connection, because the postmaster would pause after a failed `accept`.
 */
static int accept_tunnel(int socket, int agent)
{
	if (tunnel_take(socket, agent, handed.bytes, handed.length)) {
		acknowledge(agent);
		return socket;
	}
	real.close(socket);
	shutdown(agent, SHUT_RDWR);
	return agent;
}

EXPORT int accept(int listener, struct sockaddr *restrict address, socklen_t *restrict address_length)
{
	ready();
	admin_login_install();
	socklen_t room = address_length == NULL ? 0 : *address_length;
	int proxy = NEXT(accept)(listener, address, address_length);
	if (proxy < 0 || address == NULL || address->sa_family != AF_UNIX || *address_length <= sizeof address->sa_family)
		return proxy;
	int client = take_client(proxy);
	*address_length = room;
	if (client >= 0 && handed.answered == IS_TUNNEL) {
		tunnel_address(address, address_length);
		return accept_tunnel(client, proxy);
	}
	/*
	 * Report an aborted connection if the proxy sent no socket, or if the client's address cannot be read because the
	 * client has already disconnected.
	 */
	if (client < 0 || client_address(client, address, address_length) != 0) {
		if (client >= 0)
			real.close(client);
		real.close(proxy);
		errno = ECONNABORTED;
		return -1;
	}
	acknowledge(proxy);
	handed.client = client;
	handed.proxy = proxy;
	if (&ClientAuthentication_hook != NULL && ClientAuthentication_hook != password_tried) {
		others_hook = ClientAuthentication_hook;
		ClientAuthentication_hook = password_tried;
	}
	return client;
}

bool handoff_lacks_endpoint(void) { return handed.client >= 0 && handed.lacks_endpoint; }

void handoff_closed(int fd)
{
	if (fd != handed.client)
		return;
	leave_proxy();
	handed.client = -1;
}

ssize_t handoff_read(int fd, void *bytes, size_t length, int flags)
{
	if (fd != handed.client || handed.read == handed.length)
		return 0;
	size_t end = handed.read < handed.answered ? handed.answered : handed.length;
	size_t given = end - handed.read < length ? end - handed.read : length;
	memcpy(bytes, handed.bytes + handed.read, given);
	if ((flags & MSG_PEEK) == 0)
		handed.read += given;
	return (ssize_t)given;
}

bool handoff_is_sent(int fd, size_t length)
{
	if (fd != handed.client || handed.answered == 0 || length != 1)
		return false;
	handed.answered = 0;
	return true;
}

bool handoff_is_tls(int *client, int *proxy)
{
	*client = handed.client;
	*proxy = handed.proxy;
	return handed.is_tls && handed.proxy >= 0;
}

void handoff_sleep(void)
{
	if (handed.proxy >= 0 && &ClientAuthInProgress != NULL && !ClientAuthInProgress)
		leave_proxy();
}

bool handoff_is_own_endpoint(const char *name)
{
	for (const char *id = endpoint; *id != '\0';) {
		size_t length = strcspn(id, ",");
		if (strncmp(name, id, length) == 0 && (name[length] == '\0' || strcmp(name + length, "-pooler") == 0))
			return true;
		id += length + (id[length] == ',');
	}
	return false;
}

/*
 * If the startup option is one that names this endpoint for the proxy, such as `endpoint=ep-…`, returns a harmless
 * custom setting to replace it. Otherwise returns NULL.
 */
static const char *known_name(const char *argument, const char *before)
{
	static char known[3 * MOST_NAME];
	if (handed.client < 0 || endpoint[0] == '\0' ||
	    (strncmp(argument, "endpoint=", 9) != 0 && strncmp(argument, "project=", 8) != 0))
		return NULL;
	const char *value = strchr(argument, '=') + 1;
	if (!handoff_is_own_endpoint(value))
		return NULL;
	snprintf(known, sizeof known, "%sstrata.endpoint=%.*s", before, (int)strcspn(endpoint, ","), endpoint);
	return known;
}

/*
 * Rewrites the client's startup `options` string before Postgres parses it, to replace the options that are meant for
 * the proxy. This is for Postgres 19 and later, which does not call getopt, so the shim cannot intercept the options
 * there.
 */
static void rewrite_options(char **options)
{
	if (*options == NULL)
		return;
	size_t length = strlen(*options);
	char **arguments = palloc0((length / 2 + 1) * sizeof *arguments);
	int count = 0;
	pg_split_opts(arguments, &count, *options);
	char *text = palloc0(2 * length + (size_t)count * 3 * MOST_NAME + 1), *end = text;
	for (int i = 0; i < count; i++) {
		bool is_value = i > 0 && strcmp(arguments[i - 1], "-c") == 0;
		bool has_switch = !is_value && strncmp(arguments[i], "-c", 2) == 0;
		const char *known = known_name(arguments[i] + (has_switch ? 2 : 0), is_value ? "" : "-c");
		if (known != NULL)
			end = stpcpy(end, known);
		for (const char *at = arguments[i]; known == NULL && *at != '\0'; *end++ = *at++)
			if (*at == '\\' || isspace((unsigned char)*at))
				*end++ = '\\';
		*end++ = ' ';
	}
	*options = MemoryContextStrdup(TopMemoryContext, text);
}

EXPORT int getopt(int count, char *const arguments[], const char *options)
{
	const char *known = optind < count ? known_name(arguments[optind], "-c") : NULL;
	if (known != NULL)
		((const char **)arguments)[optind] = known;
	int option = NEXT(getopt)(count, arguments, options);
	if (option == 'c' && optarg != NULL && (known = known_name(optarg, "")) != NULL)
		optarg = (char *)known;
	return option;
}

/*
 * Restricts where Postgres may connect, and which files those connections may write. `dblink`, `postgres_fdw` and
 * subscriptions open connections from within Postgres, to any address and with any libpq parameter. They may reach
 * other servers, and other branches through the public addresses. They may not reach:
 *
 * - The Unix sockets of computes, which bypass password rate limiting and `allowed_ips`, and which accept the
 *   platform's own role.
 * - The ports of the safekeepers and the pageserver.
 * - Files. libpq 18 appends a connection's TLS secrets to any file that `sslkeylogfile` names. The only legitimate use
 *   of O_APPEND with O_CREAT in a session is logical decoding, for its own files.
 *
 * An isolated server (STRATA_ISOLATED) may reach nothing, and may not resolve host names, because a DNS query carries
 * data too. Every copy is isolated, unless a maintainer allows its connections (control/access/outbound.ts). The same
 * applies to the session that runs the script of a merge request (script.c), and while `strata.outbound` is off. The
 * console and MCP turn it off where they promise no effect. It prevents accidents, and is not a privilege.
 *
 * The restrictions apply to every server process, because user functions run in sessions, parallel workers and
 * background workers. The exception is a standby's WAL receiver, which runs no user code and connects to a safekeeper.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "../sessions/hooks.h"
#include "privileges.h"

#define MOST_PORTS 256

static char sockets_dir[PATH_MAX];
static uint16_t ports[MOST_PORTS];
static size_t port_count;
static bool is_isolated;
/* Why a connection was rejected, until Postgres has reported the error. */
static enum outgoing_rule rejected_by;

void outgoing_load(void)
{
	const char *directory = getenv("STRATA_SOCKETS"), *at = getenv("STRATA_PORTS");
	is_isolated = getenv("STRATA_ISOLATED") != NULL;
	if (directory != NULL && realpath(directory, sockets_dir) == NULL)
		sockets_dir[0] = '\0';
	while (at != NULL && *at != '\0' && port_count < MOST_PORTS) {
		char *end;
		ports[port_count++] = (uint16_t)strtol(at, &end, 10);
		at = *end == ',' ? end + 1 : NULL;
	}
}

static bool is_bound(void)
{
	return config.active && GetBackendTypeDesc != NULL && getpid() != config.postmaster &&
	       strcmp(GetBackendTypeDesc(MyBackendType), WAL_RECEIVER) != 0;
}

static enum outgoing_rule rule_in_force(void)
{
	if (is_isolated)
		return OUTGOING_ISOLATED;
	if (script_is_confined())
		return OUTGOING_CONFINED;
	const char *value = GetConfigOption("strata.outbound", true, false);
	return value != NULL && strcmp(value, "off") == 0 ? OUTGOING_OFF : OUTGOING_ALLOWED;
}

static bool is_platforms_socket(const struct sockaddr_un *address)
{
	char directory[sizeof address->sun_path + 1] = "", real_path[PATH_MAX];
	memcpy(directory, address->sun_path, sizeof address->sun_path);
	char *name = strrchr(directory, '/');
	if (sockets_dir[0] == '\0' || name == NULL || strncmp(name, "/.s.PGSQL.", 10) != 0)
		return false;
	*name = '\0';
	size_t length = strlen(sockets_dir);
	return realpath(directory, real_path) != NULL && strncmp(real_path, sockets_dir, length) == 0 &&
	       (real_path[length] == '/' || real_path[length] == '\0');
}

/*
 * Returns true for a loopback address, where the platform's services listen, and for 0.0.0.0, because a connection to
 * it reaches 127.0.0.1 too.
 */
static bool is_this_machine(const struct in_addr *address)
{
	uint32_t value = ntohl(address->s_addr);
	return value >> 24 == 127 || value == 0;
}

static bool is_platforms_port(const struct sockaddr *address)
{
	const struct sockaddr_in *four = (const void *)address;
	const struct sockaddr_in6 *six = (const void *)address;
	struct in_addr mapped;
	memcpy(&mapped, &six->sin6_addr.s6_addr[12], sizeof mapped);
	bool is_here = address->sa_family == AF_INET
	                   ? is_this_machine(&four->sin_addr)
	                   : IN6_IS_ADDR_LOOPBACK(&six->sin6_addr) || IN6_IS_ADDR_UNSPECIFIED(&six->sin6_addr) ||
	                         (IN6_IS_ADDR_V4MAPPED(&six->sin6_addr) && is_this_machine(&mapped));
	uint16_t port = ntohs(address->sa_family == AF_INET ? four->sin_port : six->sin6_port);
	for (size_t i = 0; is_here && i < port_count; i++)
		if (ports[i] == port)
			return true;
	return false;
}

int outgoing_connect(int fd, const struct sockaddr *address, socklen_t length)
{
	static int (*real_connect)(int, const struct sockaddr *, socklen_t);
	if (real_connect == NULL)
		*(void **)&real_connect = dlsym(RTLD_NEXT, "connect");
	return real_connect(fd, address, length);
}

EXPORT int connect(int fd, const struct sockaddr *address, socklen_t length)
{
	if (address != NULL && is_bound()) {
		struct sockaddr_un local = {.sun_family = AF_UNIX};
		bool is_refused = false;
		if (address->sa_family == AF_UNIX) {
			memcpy(&local, address, length < sizeof local ? length : sizeof local);
			is_refused = is_platforms_socket(&local);
		} else if (address->sa_family == AF_INET || address->sa_family == AF_INET6)
			is_refused = is_platforms_port(address);
		rejected_by = rule_in_force();
		if (is_refused || rejected_by != OUTGOING_ALLOWED) {
			errno = EACCES;
			return -1;
		}
	}
	forward_note_socket_use(fd);
	return outgoing_connect(fd, address, length);
}

int outgoing_resolve(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **found)
{
	static int (*real_getaddrinfo)(const char *, const char *, const struct addrinfo *, struct addrinfo **);
	if (real_getaddrinfo == NULL)
		*(void **)&real_getaddrinfo = dlsym(RTLD_NEXT, "getaddrinfo");
	return real_getaddrinfo(host, port, hints, found);
}

EXPORT int getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **found)
{
	rejected_by = is_bound() ? rule_in_force() : OUTGOING_ALLOWED;
	return rejected_by != OUTGOING_ALLOWED ? EAI_FAIL : outgoing_resolve(host, port, hints, found);
}

enum outgoing_rule outgoing_take_rejection(void)
{
	enum outgoing_rule rule = rejected_by;
	rejected_by = OUTGOING_ALLOWED;
	return rule;
}

bool outgoing_may_open(const char *path, int flags)
{
	if ((flags & (O_APPEND | O_CREAT)) != (O_APPEND | O_CREAT) || !is_bound())
		return true;
	/* Allow the files to which logical decoding spills large transactions. */
	return path != NULL && strncmp(path, "pg_replslot/", 12) == 0 && strstr(path, "..") == NULL;
}

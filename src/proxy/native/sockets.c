/*
 * A Node-API addon with the socket operations that the proxy needs and Node lacks. A function that fails returns a
 * negative errno, as libuv's do.
 */
#include <arpa/inet.h>
#include <errno.h>
#include <net/if.h>
#include <netinet/in.h>
#include <stdint.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <node_api.h>

#include "connections.h"

/*
 * Opens a socket that listens on an address (0.0.0.0 for any) on one network device. Linux allows that without
 * privileges since 5.7.
 */
static int listen_on_device(const char *device, struct in_addr host, uint16_t port)
{
	const int on = 1;
	struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = host};
	int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);

	if (fd < 0)
		return -errno;
	/* Bind to the device before the address. Otherwise, the socket would briefly be open on all devices. */
	if (setsockopt(fd, SOL_SOCKET, SO_BINDTODEVICE, device, strlen(device) + 1) != 0 ||
	    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on)) != 0 ||
	    bind(fd, (struct sockaddr *)&address, sizeof(address)) != 0 || listen(fd, SOMAXCONN) != 0) {
		int error = errno;

		close(fd);
		return -error;
	}
	return fd;
}

/*
 * Opens a socket that listens on one network device. Returns its descriptor, or a negative errno. Called from
 * JavaScript as `listenOnDevice(device, host, port)`.
 */
static napi_value listen_on_device_js(napi_env env, napi_callback_info info)
{
	size_t count = 3, length;
	napi_value arguments[3], result;
	char device[IFNAMSIZ], host[INET_ADDRSTRLEN];
	struct in_addr address;
	uint32_t port;

	if (napi_get_cb_info(env, info, &count, arguments, NULL, NULL) != napi_ok ||
	    napi_get_value_string_utf8(env, arguments[0], device, sizeof(device), &length) != napi_ok ||
	    napi_get_value_string_utf8(env, arguments[1], host, sizeof(host), &length) != napi_ok ||
	    inet_pton(AF_INET, host, &address) != 1 || napi_get_value_uint32(env, arguments[2], &port) != napi_ok ||
	    port > UINT16_MAX ||
	    napi_create_int32(env, listen_on_device(device, address, (uint16_t)port), &result) != napi_ok) {
		napi_throw_type_error(env, NULL, "listenOnDevice takes a device, an IPv4 address and a port");
		return NULL;
	}
	return result;
}

/*
 * Hands off a client's socket to the Postgres that listens on the Unix socket `path`. The shim expects the handoff to
 * come from a socket with a name (compute/shim/sessions/handoff.c), so the sending socket is bound to a name that the
 * kernel chooses. Returns the sending socket's descriptor. Postgres acknowledges the handoff on it with one byte, and
 * closes it when the client's session has begun, been rejected or disconnected.
 */
static int hand_off(const char *path, size_t path_length, int client, uint32_t answered, void *bytes, size_t length)
{
	struct sockaddr_un own = {.sun_family = AF_UNIX}, server = {.sun_family = AF_UNIX};
	_Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(int))] = {0};
	struct iovec parts[] = {{&answered, sizeof(answered)}, {bytes, length}};
	struct msghdr message = {
	    .msg_iov = parts, .msg_iovlen = 2, .msg_control = control, .msg_controllen = sizeof(control)};
	struct cmsghdr *rights = CMSG_FIRSTHDR(&message);
	ssize_t sent = -1;
	int fd;

	if (path_length >= sizeof(server.sun_path))
		return -ENAMETOOLONG;
	memcpy(server.sun_path, path, path_length);
	rights->cmsg_level = SOL_SOCKET;
	rights->cmsg_type = SCM_RIGHTS;
	rights->cmsg_len = CMSG_LEN(sizeof(int));
	memcpy(CMSG_DATA(rights), &client, sizeof(client));
	fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
	if (fd < 0)
		return -errno;
	if (bind(fd, (struct sockaddr *)&own, sizeof(own.sun_family)) == 0 &&
	    connect(fd, (struct sockaddr *)&server, sizeof(server)) == 0)
		sent = sendmsg(fd, &message, MSG_NOSIGNAL);
	if (sent != (ssize_t)(sizeof(answered) + length)) {
		int error = sent < 0 ? errno : EMSGSIZE;

		close(fd);
		return -error;
	}
	return fd;
}

/*
 * Hands off a client's socket to Postgres, by calling `hand_off`. Returns the descriptor on which Postgres acknowledges
 * the handoff, or a negative errno. Called from JavaScript as `handOver(socketPath, clientFd, answeredBytes, bytes)`.
 */
static napi_value hand_off_js(napi_env env, napi_callback_info info)
{
	size_t count = 4, path_length, length;
	napi_value arguments[4], result;
	char path[sizeof(((struct sockaddr_un *)NULL)->sun_path) + 1];
	uint32_t answered;
	int32_t client;
	void *bytes;

	if (napi_get_cb_info(env, info, &count, arguments, NULL, NULL) != napi_ok ||
	    napi_get_value_string_utf8(env, arguments[0], path, sizeof(path), &path_length) != napi_ok ||
	    napi_get_value_int32(env, arguments[1], &client) != napi_ok ||
	    napi_get_value_uint32(env, arguments[2], &answered) != napi_ok ||
	    napi_get_buffer_info(env, arguments[3], &bytes, &length) != napi_ok ||
	    napi_create_int32(env, hand_off(path, path_length, client, answered, bytes, length), &result) != napi_ok) {
		napi_throw_type_error(env, NULL, "handOver takes a path, a descriptor, a number and a buffer");
		return NULL;
	}
	return result;
}

NAPI_MODULE_INIT()
{
	const napi_property_descriptor functions[] = {
	    {.utf8name = "listenOnDevice", .method = listen_on_device_js, .attributes = napi_default},
	    {.utf8name = "handOver", .method = hand_off_js, .attributes = napi_default},
	    {.utf8name = "watchConnections", .method = watch_connections_js, .attributes = napi_default},
	    {.utf8name = "receiveFromConnections", .method = receive_from_connections_js, .attributes = napi_default},
	    {.utf8name = "awaitConnection", .method = await_connection_js, .attributes = napi_default},
	    {.utf8name = "sendToConnection", .method = send_to_connection_js, .attributes = napi_default},
	    {.utf8name = "endConnection", .method = end_connection_js, .attributes = napi_default},
	    {.utf8name = "copyDescriptor", .method = copy_descriptor_js, .attributes = napi_default},
	    {.utf8name = "cutConnection", .method = cut_connection_js, .attributes = napi_default},
	    {.utf8name = "startJoiner", .method = start_joiner_js, .attributes = napi_default},
	};

	if (napi_define_properties(env, exports, sizeof(functions) / sizeof(functions[0]), functions) != napi_ok)
		return NULL;
	return exports;
}

/*
 * A Node-API addon that tells whether a part of a file is in the kernel's page cache, and loads it there in the
 * background. It never returns file contents. kernel-cache.ts describes its use.
 *
 * The check is mincore on a mapping that is never accessed. Unlike a read with RWF_NOWAIT, it starts no I/O, and it
 * also works on tmpfs, overlayfs and network file systems. Whenever a check fails, the answer is "cached", so that the
 * caller reads the file as it would without this addon.
 *
 * Each load has its own thread. Node's thread pool has only four, and reads from one slow disk would occupy them all.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include <node_api.h>

/* The headers of older systems lack openat2. Its number is the same on x64 and arm64. */
#define SYSCALL_OPENAT2 437
#define RESOLVE_ONLY_CACHED 0x20
#define CHECKED_PAGES_MAX 256
#define LOAD_BUFFER_BYTES (128 * 1024)
#define LOAD_STACK_BYTES (512 * 1024)

struct mapping {
	uint8_t *start; /* NULL if the file is not mapped */
	size_t length;
};

struct load {
	char path[PATH_MAX];
	int64_t offset, end;
	napi_threadsafe_function done;
};

static void get_arguments(napi_env env, napi_callback_info info, size_t count, napi_value *arguments)
{
	napi_get_cb_info(env, info, &count, arguments, NULL, NULL);
}

static int64_t integer_of(napi_env env, napi_value value)
{
	int64_t integer = -1;
	napi_get_value_int64(env, value, &integer);
	return integer;
}

static struct mapping *mapping_of(napi_env env, napi_value value)
{
	void *mapping;
	return napi_get_value_external(env, value, &mapping) == napi_ok ? mapping : NULL;
}

static napi_value boolean(napi_env env, bool truth)
{
	napi_value value = NULL;
	napi_get_boolean(env, truth, &value);
	return value;
}

static void release(struct mapping *mapping)
{
	if (mapping == NULL || mapping->start == NULL)
		return;
	munmap(mapping->start, mapping->length);
	mapping->start = NULL;
}

static void finalize(napi_env env, void *mapping, void *hint)
{
	(void)env;
	(void)hint;
	release(mapping);
	free(mapping);
}

/* map(fd, length): returns a mapping for `isCached`, or undefined if the file cannot be mapped. */
static napi_value map(napi_env env, napi_callback_info info)
{
	napi_value arguments[2], result = NULL;
	get_arguments(env, info, 2, arguments);
	struct mapping *mapping = malloc(sizeof *mapping);
	if (mapping == NULL)
		return NULL;
	mapping->length = (size_t)integer_of(env, arguments[1]);
	void *start = mmap(NULL, mapping->length, PROT_NONE, MAP_SHARED, (int)integer_of(env, arguments[0]), 0);
	mapping->start = start == MAP_FAILED ? NULL : start;
	if (mapping->start == NULL || napi_create_external(env, mapping, finalize, NULL, &result) != napi_ok)
		finalize(env, mapping, NULL);
	return result;
}

/* unmap(mapping) */
static napi_value unmap(napi_env env, napi_callback_info info)
{
	napi_value argument;
	get_arguments(env, info, 1, &argument);
	release(mapping_of(env, argument));
	return NULL;
}

/* isCached(mapping, offset, length) */
static napi_value is_cached(napi_env env, napi_callback_info info)
{
	napi_value arguments[3];
	get_arguments(env, info, 3, arguments);
	const struct mapping *mapping = mapping_of(env, arguments[0]);
	int64_t offset = integer_of(env, arguments[1]), end = offset + integer_of(env, arguments[2]);
	if (mapping == NULL || mapping->start == NULL || offset < 0 || end > (int64_t)mapping->length)
		return boolean(env, true);
	const int64_t page_bytes = getpagesize(), step = CHECKED_PAGES_MAX * page_bytes;
	for (int64_t at = offset - offset % page_bytes; at < end; at += step) {
		unsigned char states[CHECKED_PAGES_MAX];
		int64_t length = end - at < step ? end - at : step;
		if (mincore(mapping->start + at, (size_t)length, states) != 0)
			break;
		for (int64_t page = 0; page * page_bytes < length; page++)
			if ((states[page] & 1) == 0)
				return boolean(env, false);
	}
	return boolean(env, true);
}

/* isPathCached(path): whether opening the file needs no disk read. Linux before 5.12 cannot tell. */
static napi_value is_path_cached(napi_env env, napi_callback_info info)
{
	napi_value argument;
	get_arguments(env, info, 1, &argument);
	char path[PATH_MAX] = "";
	napi_get_value_string_utf8(env, argument, path, sizeof path, NULL);
	struct {
		uint64_t flags, mode, resolve;
	} how = {O_PATH | O_CLOEXEC, 0, RESOLVE_ONLY_CACHED};
	int fd = (int)syscall(SYSCALL_OPENAT2, AT_FDCWD, path, &how, sizeof how);
	bool needs_disk = fd < 0 && errno == EAGAIN;
	if (fd >= 0)
		close(fd);
	return boolean(env, !needs_disk);
}

static void finish(struct load *load)
{
	napi_call_threadsafe_function(load->done, NULL, napi_tsfn_nonblocking);
	napi_release_threadsafe_function(load->done, napi_tsfn_release);
	free(load);
}

/* Errors are ignored here. The caller's own read gets the same error, and handles it. */
static void *run_load(void *argument)
{
	struct load *load = argument;
	char buffer[LOAD_BUFFER_BYTES];
	int fd = open(load->path, O_RDONLY | O_CLOEXEC);
	for (int64_t at = load->offset; fd >= 0 && at < load->end;) {
		int64_t left = load->end - at;
		ssize_t count = pread(fd, buffer, left < LOAD_BUFFER_BYTES ? (size_t)left : LOAD_BUFFER_BYTES, at);
		if (count > 0)
			at += count;
		else if (count == 0 || errno != EINTR)
			break;
	}
	if (fd >= 0)
		close(fd);
	finish(load);
	return NULL;
}

/* load(path, offset, length, done): calls `done` once, also if the range could not be loaded. */
static napi_value load(napi_env env, napi_callback_info info)
{
	napi_value arguments[4], name;
	get_arguments(env, info, 4, arguments);
	struct load *load = calloc(1, sizeof *load);
	if (load == NULL || napi_create_string_utf8(env, "load", NAPI_AUTO_LENGTH, &name) != napi_ok ||
	    napi_create_threadsafe_function(env, arguments[3], NULL, name, 0, 1, NULL, NULL, NULL, NULL, &load->done) !=
	        napi_ok) {
		free(load);
		napi_throw_error(env, NULL, "could not start a background read");
		return NULL;
	}
	napi_get_value_string_utf8(env, arguments[0], load->path, sizeof load->path, NULL);
	load->offset = integer_of(env, arguments[1]);
	load->end = load->offset + integer_of(env, arguments[2]);
	pthread_t thread;
	pthread_attr_t attributes;
	pthread_attr_init(&attributes);
	pthread_attr_setdetachstate(&attributes, PTHREAD_CREATE_DETACHED);
	pthread_attr_setstacksize(&attributes, LOAD_STACK_BYTES);
	if (pthread_create(&thread, &attributes, run_load, load) != 0)
		finish(load);
	pthread_attr_destroy(&attributes);
	return NULL;
}

NAPI_MODULE_INIT()
{
	const napi_property_descriptor functions[] = {
	    {.utf8name = "map", .method = map},
	    {.utf8name = "unmap", .method = unmap},
	    {.utf8name = "isCached", .method = is_cached},
	    {.utf8name = "isPathCached", .method = is_path_cached},
	    {.utf8name = "load", .method = load},
	};
	size_t count = sizeof functions / sizeof *functions;
	return napi_define_properties(env, exports, count, functions) == napi_ok ? exports : NULL;
}

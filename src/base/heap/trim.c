/*
 * A Node-API addon that returns freed heap memory to the operating system, by calling malloc_trim. Without that call,
 * libc keeps freed memory for as long as any memory at a higher address is in use.
 */
#include <malloc.h>
#include <stddef.h>

#include <node_api.h>

static napi_value trim(napi_env env, napi_callback_info info)
{
	(void)env;
	(void)info;
	malloc_trim(0);
	return NULL;
}

NAPI_MODULE_INIT()
{
	const napi_property_descriptor function = {.utf8name = "trim", .method = trim, .attributes = napi_default};
	return napi_define_properties(env, exports, 1, &function) == napi_ok ? exports : NULL;
}

#ifndef CONNECTIONS_H
#define CONNECTIONS_H

#include <node_api.h>

napi_value watch_connections_js(napi_env env, napi_callback_info info);
napi_value receive_from_connections_js(napi_env env, napi_callback_info info);
napi_value await_connection_js(napi_env env, napi_callback_info info);
napi_value send_to_connection_js(napi_env env, napi_callback_info info);
napi_value end_connection_js(napi_env env, napi_callback_info info);
napi_value copy_descriptor_js(napi_env env, napi_callback_info info);
napi_value cut_connection_js(napi_env env, napi_callback_info info);
napi_value start_joiner_js(napi_env env, napi_callback_info info);

#endif

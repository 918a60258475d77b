/*
 * The shim's interface to Postgres. It declares the entries of internals/layouts.h and internals/symbols.h, and adds a
 * few helpers. Anything else that the shim needs to know about Postgres belongs in those two tables.
 */
#ifndef STRATA_SERVER_H
#define STRATA_SERVER_H

#include <setjmp.h>
#include <signal.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/types.h>

#include "internals/macros.h"

static inline int server_major(void);

#define TYPE(name, type) typedef type name;
#define CALLBACK(result, name, parameters) typedef result(*name) parameters;
#define CONSTANT(name, value) enum { name = value };
#define DERIVED(name, value, expression) enum { name = value };
#define VARYING(name, value) \
	static inline int name(void) { return value; }
#define STRUCT(name, ...)     \
	typedef struct name name; \
	struct name {             \
		__VA_ARGS__           \
	};
#define WHOLE_STRUCT STRUCT
#define FIELD(type, name) __typeof__(type) name;
#define METHOD(result, name, parameters) result(*name) parameters;
#define STORAGE(name, size)           \
	typedef struct {                  \
		_Alignas(8) char bytes[size]; \
	} name;
#define OFFSET(structure, type, field, offset)                                 \
	static inline size_t structure##_##field##_offset(void) { return offset; } \
	static inline __typeof__(type) *structure##_##field(const void *base) { return (void *)((char *)base + (offset)); }
#define ASSUME(condition)
#define PRIVATE_NAME(name, text) static const char name[] = text;
#define SINCE(major, ...) __VA_ARGS__
#define BEFORE(major, ...) __VA_ARGS__
#define UNCHECKED(...) __VA_ARGS__
#define FUNCTION(result, name, parameters) extern result name parameters __attribute__((weak));
#define VARIABLE(type, name) extern type name __attribute__((weak));
#define ARRAY(type, name) extern type name[] __attribute__((weak));
#include "internals/layouts.h"
#include "internals/symbols.h"
#include "internals/undefine.h"

/* Returns the server's major version. Available once Postgres has initialized its settings. */
static inline int server_major(void)
{
	static int major;
	if (major == 0)
		major = atoi(GetConfigOption("server_version_num", false, false)) / 10000;
	return major;
}

/* Returns the BackendType that GetBackendTypeDesc describes as `name`, or -1. The numbers differ between majors. */
static inline int find_backend_type(const char *name)
{
	enum { BACKEND_TYPES_MAX = 64 };
	for (int type = 0; type < BACKEND_TYPES_MAX; type++)
		if (GetBackendTypeDesc(type) != NULL && strcmp(GetBackendTypeDesc(type), name) == 0)
			return type;
	return -1;
}

/* Raises a Postgres error. `level` is ERROR or FATAL. */
__attribute__((noreturn)) static inline void raise_error(int level, int code, const char *message)
{
	errstart(level, NULL);
	errcode(code);
	errmsg("%s", message);
	errfinish(__FILE__, __LINE__, __func__);
	__builtin_unreachable();
}

/*
 * Installs `hook` before the existing hooks, and returns the function that `hook` must call next. Returns NULL if this
 * program is not Postgres.
 */
static inline ProcessUtility_hook_type hook_utility(ProcessUtility_hook_type hook)
{
	if (&ProcessUtility_hook == NULL || standard_ProcessUtility == NULL)
		return NULL;
	ProcessUtility_hook_type next = ProcessUtility_hook != NULL ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = hook;
	return next;
}

/*
 * A utility statement. `location` is its offset in the query text, or -1. A `length` of 0 means the rest of the text.
 */
struct planned_utility {
	void *statement;
	int location, length;
};

static inline struct planned_utility utility_of(void *planned)
{
	return (struct planned_utility){*PlannedStmt_utilityStmt(planned), *PlannedStmt_stmt_location(planned),
	                                *PlannedStmt_stmt_len(planned)};
}

static inline void *list_nth(const List *list, int index) { return list->elements[index].ptr_value; }

/*
 * Parses an example statement and returns its node. Node type numbers differ between majors, so the shim learns them
 * from examples.
 */
static inline void *parse_example(const char *query) { return ((RawStmt *)list_nth(pg_parse_query(query), 0))->stmt; }

/* Looks up a function's OID in Postgres' table of built-in functions. Returns NULL if it is not there. */
static inline const FmgrBuiltin *find_builtin(Oid function)
{
	for (int i = 0; i < fmgr_nbuiltins; i++)
		if (fmgr_builtins[i].foid == function)
			return &fmgr_builtins[i];
	return NULL;
}

#endif

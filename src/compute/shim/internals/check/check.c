/*
 * Compares every entry of layouts.h and symbols.h with the real server headers of one major. This file is only
 * compiled, by headers.integration.test.ts, and is not part of the shim.
 *
 * The test defines SINCE_N(...) and BEFORE_N(...) for each major N. Each keeps or drops its arguments.
 */
#include "postgres.h"

/* GSS, ICU and OpenSSL would need the headers of other libraries. The shim uses nothing that depends on them. */
#undef ENABLE_GSS
#undef USE_ICU
#undef USE_OPENSSL

#include "access/amapi.h"
#include "access/gist.h"
#include "access/hash.h"
#include "access/htup_details.h"
#include "access/nbtree.h"
#include "access/parallel.h"
#include "access/slru.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xloginsert.h"
#include "access/xlogrecovery.h"
#include "access/xlogutils.h"
#include "catalog/binary_upgrade.h"
#include "catalog/dependency.h"
#include "catalog/index.h"
#include "catalog/namespace.h"
#include "catalog/objectaccess.h"
#include "catalog/objectaddress.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_database.h"
#include "catalog/pg_event_trigger.h"
#include "catalog/pg_extension.h"
#include "catalog/pg_foreign_data_wrapper.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_language.h"
#include "catalog/pg_largeobject.h"
#include "catalog/pg_namespace.h"
#include "catalog/pg_operator.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_publication.h"
#include "catalog/pg_tablespace.h"
#include "catalog/storage.h"
#include "commands/async.h"
#include "commands/dbcommands.h"
#include "commands/defrem.h"
#include "commands/event_trigger.h"
#include "commands/extension.h"
#include "commands/prepare.h"
#include "commands/sequence.h"
#include "commands/trigger.h"
#include "common/hashfn.h"
#include "common/md5.h"
#include "common/pg_prng.h"
#include "executor/executor.h"
#include "executor/spi.h"
#include "foreign/foreign.h"
#include "libpq/auth.h"
#include "libpq/libpq.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "optimizer/optimizer.h"
#include "optimizer/paths.h"
#include "optimizer/planmain.h"
#include "optimizer/planner.h"
#include "parser/analyze.h"
#include "parser/parse_func.h"
#include "plpgsql.h"
#include "postmaster/bgworker.h"
#include "postmaster/interrupt.h"
#include "postmaster/postmaster.h"
#include "replication/logicalworker.h"
#include "replication/message.h"
#include "replication/origin.h"
#include "replication/slot.h"
#include "replication/syncrep.h"
#include "replication/walsender.h"
#include "replication/walsender_private.h"
#include "storage/buf_internals.h"
#include "storage/ipc.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "storage/procarray.h"
#include "tcop/tcopprot.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/fmgrtab.h"
#include "utils/guc_tables.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/portal.h"
#include "utils/regproc.h"
#include "utils/rel.h"
#include "utils/resowner.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"
#include "utils/timeout.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"
#if PG_MAJORVERSION_NUM < 16
#include "commands/variable.h"
#else
#include "utils/guc_hooks.h"
#endif

#include "../macros.h"

#define server_major() PG_MAJORVERSION_NUM
_Static_assert(server_major() >= FIRST_MAJOR && server_major() <= LAST_MAJOR, "the tables lack this major");

/* --- Types that Postgres' headers do not name --- */

typedef struct config_generic config_generic;
typedef struct TupleDescData TupleDescData;
#if PG_MAJORVERSION_NUM < 19
typedef struct config_bool config_bool;
typedef struct config_real config_real;
#else
/*
 * Emulate config_bool and config_real for Postgres 19, where their fields are in a union at the end of config_generic.
 * This has not yet been confirmed against the headers of 19.
 */
typedef struct {
	char generic[offsetof(config_generic, _bool.check_hook)];
	__typeof__(((config_generic *)NULL)->_bool.check_hook) check_hook;
} config_bool;
typedef struct {
	char generic[offsetof(config_generic, _real.variable)];
	__typeof__(((config_generic *)NULL)->_real.variable) variable;
	char limits[offsetof(struct config_real, check_hook) - sizeof(double *)];
	__typeof__(((config_generic *)NULL)->_real.check_hook) check_hook;
} config_real;
#endif

/*
 * Copies of structures that Postgres defines only in pl_comp.c, funccache.c and slot.c. Their fields have types from
 * the real headers, so their offsets can still be checked.
 */
#if PG_MAJORVERSION_NUM < 18
typedef struct {
	PLpgSQL_func_hashkey key;
	PLpgSQL_function *function;
} plpgsql_HashEnt;
#else
typedef struct {
	CachedFunctionHashKey key;
	CachedFunction *function;
} CachedFunctionHashEntry;
#endif
typedef struct {
	uint32 magic, checksum, version, length;
	ReplicationSlotPersistentData slotdata;
} ReplicationSlotOnDisk;

/* --- Macros that compare the shim's declarations with Postgres' --- */

#define CHECK(condition, name) _Static_assert(condition, "differs from Postgres: " name);

/*
 * Fails to compile if the shim's type differs from Postgres'. The final `?:` expression rejects pointers to different
 * types, unless one of them is `void *`.
 */
#define SAME_TYPE(copy, real, name)                                                        \
	CHECK(sizeof(copy) == sizeof(real), "size of " name)                                   \
	CHECK(__builtin_classify_type(copy) == __builtin_classify_type(real), "type of " name) \
	CHECK(IS(copy, bool) == IS(real, bool), "type of " name)                               \
	(void)(true ? copy : real);
#define IS(value, type) __builtin_types_compatible_p(__typeof__(value), type)
#define VALUE_OF(type) (*(__typeof__(type) *)NULL)

/*
 * SAME_SIGNATURE fails to compile if two function types differ. With this pragma, its cast is an error unless the
 * parameter counts match, and each pair of parameters or results are both pointers or both integers of one width. The
 * compiler accepts any cast involving void (*)(void), so that type is checked separately.
 */
#pragma GCC diagnostic error "-Wcast-function-type"
#define SAME_SIGNATURE(type, real, name)                                                    \
	CHECK(IS((type)NULL, void (*)(void)) == IS(real, void (*)(void)), "signature of " name) \
	(void)(type)real;

/* --- First expansion of layouts.h: declares the shim's structures as `struct copy_NAME` --- */

#define SINCE(major, ...) SINCE_##major(__VA_ARGS__)
#define BEFORE(major, ...) BEFORE_##major(__VA_ARGS__)
#define UNCHECKED(...)
#define STRUCT(name, ...) \
	struct copy_##name {  \
		__VA_ARGS__       \
	};
#define WHOLE_STRUCT STRUCT
#define FIELD(type, name) __typeof__(type) name;
#define METHOD(result, name, parameters) result(*name) parameters;
#define TYPE(...)
#define CALLBACK(...)
#define CONSTANT(...)
#define DERIVED(...)
#define VARYING(...)
#define STORAGE(...)
#define OFFSET(...)
#define ASSUME(...)
#define PRIVATE_NAME(...)
#include "../layouts.h"
#include "../undefine.h"

/* --- Second expansion of layouts.h: the assertions against Postgres' headers --- */

#define SINCE(major, ...) SINCE_##major(__VA_ARGS__)
#define BEFORE(major, ...) BEFORE_##major(__VA_ARGS__)
#define UNCHECKED(...)
#define STRUCT(name, ...)                \
	{                                    \
		typedef struct copy_##name copy; \
		typedef name real;               \
		__VA_ARGS__                      \
	}
#define WHOLE_STRUCT(name, ...)                                         \
	CHECK(sizeof(struct copy_##name) == sizeof(name), "size of " #name) \
	STRUCT(name, __VA_ARGS__)
#define FIELD(type, name)                                                   \
	CHECK(offsetof(copy, name) == offsetof(real, name), "offset of " #name) \
	SAME_TYPE(VALUE_OF(copy).name, VALUE_OF(real).name, #name)
#define METHOD(result, name, parameters)                                    \
	CHECK(offsetof(copy, name) == offsetof(real, name), "offset of " #name) \
	SAME_SIGNATURE(result(*) parameters, VALUE_OF(real).name, #name)
#define TYPE(name, type) SAME_TYPE(VALUE_OF(type), VALUE_OF(name), #name)
#define CALLBACK(result, name, parameters) SAME_SIGNATURE(result(*) parameters, VALUE_OF(name), #name)
#define CONSTANT(name, value) CHECK((name) == (value), #name)
#define DERIVED(name, value, expression) CHECK((expression) == (value), #name)
#define VARYING CONSTANT
#define STORAGE(name, size) CHECK(sizeof(name) <= size && _Alignof(name) <= 8, "size of " #name)
#define OFFSET(structure, type, field, offset)                                        \
	CHECK(offsetof(structure, field) == (offset), "offset of " #structure "." #field) \
	SAME_TYPE(VALUE_OF(type), VALUE_OF(structure).field, #structure "." #field)
#define ASSUME(condition) CHECK(condition, #condition)
#define PRIVATE_NAME(name, text)
#define FUNCTION(result, name, parameters) SAME_SIGNATURE(result(*) parameters, &name, #name)
#define VARIABLE(type, name) SAME_TYPE(VALUE_OF(type), name, #name)
#define ARRAY(type, name)                                        \
	CHECK(!IS(name, __typeof__(&name[0])), #name " is an array") \
	SAME_TYPE(VALUE_OF(type), name[0], #name)

void check(void)
{
#include "../layouts.h"
#include "../symbols.h"
}

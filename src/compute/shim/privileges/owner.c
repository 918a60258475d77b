/*
 * What the owner of a project may do that Postgres keeps for superusers, though it reaches nothing but the project's own databases: event triggers, publications of all
 * tables, all sequences or whole schemas, loading a library that only logs or guides the planner. Other managed services patch Postgres for it; here its hook for utility statements does it.
 *
 * Such a statement runs as the bootstrap superuser and nothing else does: none of them runs a function of anybody. What it has made becomes its owner's, whom Postgres would not
 * give it to. An error ends the change of user with the transaction (AbortTransaction in access/transam/xact.c).
 *
 * An event trigger runs as whoever does what it waits for, and that may be a superuser: the platform's own sessions, and the script of every extension that an owner
 * creates. Its function would have all rights there. So for a superuser, and in an extension's script, it is passed over.
 *
 * Workers of a preloaded library, such as the scheduler of pg_cron, may run as a superuser too, in a database whose owner says what a name without a schema means (ALTER DATABASE ... SET search_path):
 * their statements would find his operators and functions. They find nothing in his schemas but what they name with its schema, by the hook with which Postgres lets schemas be hidden.
 *
 * The structures are of nodes/parsenodes.h and nodes/plannodes.h in Postgres 15 to 19.
 */
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "../server.h"
#include "../shim.h"

#define OWNER_GROUP "strata_owner" /* compute/admin/admin.ts */
#define EVENT_TRIGGER_TYPE 3838
#define EVENT_TRIGGER_CATALOG 3466
#define PUBLICATION_CATALOG 6104
#define DATABASE_CATALOG 1262
#define RIGHT_TO_CREATE (1 << 9)
#define RESTRICTED_OPERATION 2

/* Postgres' own; without an address in other programs. */
extern bool (*needs_fmgr_hook)(Oid function) __attribute__((weak));
extern void (*fmgr_hook)(int event, void *function, uintptr_t *argument) __attribute__((weak));
extern bool creating_extension __attribute__((weak));
extern void *pg_parse_query(const char *query) __attribute__((weak));
extern bool superuser(void) __attribute__((weak));
extern bool superuser_arg(Oid role) __attribute__((weak));
extern Oid get_role_oid(const char *name, bool missing_ok) __attribute__((weak));
extern Oid get_rolespec_oid(const void *role, bool missing_ok) __attribute__((weak));
extern bool has_privs_of_role(Oid member, Oid role) __attribute__((weak));
extern Oid get_func_rettype(Oid function) __attribute__((weak));
extern Oid get_event_trigger_oid(const char *name, bool missing_ok) __attribute__((weak));
extern Oid get_extension_oid(const char *name, bool missing_ok) __attribute__((weak));
extern Oid get_publication_oid(const char *name, bool missing_ok) __attribute__((weak));
extern bool object_ownercheck(Oid catalog, Oid object, Oid role) __attribute__((weak)); /* from 16 on */
extern bool pg_event_trigger_ownercheck(Oid object, Oid role) __attribute__((weak));
extern bool pg_publication_ownercheck(Oid object, Oid role) __attribute__((weak));
extern int object_aclcheck(Oid catalog, Oid object, Oid role, uint64_t right) __attribute__((weak)); /* from 16 on */
extern int pg_database_aclcheck(Oid database, Oid role, uint32_t right) __attribute__((weak));
extern Oid MyDatabaseId __attribute__((weak));
extern void changeDependencyOnOwner(Oid catalog, Oid object, Oid owner) __attribute__((weak));
extern int NewGUCNestLevel(void) __attribute__((weak));
extern void AtEOXact_GUC(bool is_commit, int level) __attribute__((weak));
extern void (*object_access_hook)(int access, Oid catalog, Oid object, int part, void *argument) __attribute__((weak));
extern void (*shmem_startup_hook)(void) __attribute__((weak));
extern int MyBackendType __attribute__((weak));
extern const char *GetBackendTypeDesc(int type) __attribute__((weak));
extern int ParallelWorkerNumber __attribute__((weak));
extern int SPI_connect(void) __attribute__((weak));
extern int SPI_execute(const char *query, bool read_only, long count) __attribute__((weak));
extern int SPI_finish(void) __attribute__((weak));

struct list {
	int type, length, most;
	void **elements;
};

struct publication_scope {
	bool has_all_tables, has_all_sequences; /* the second from 19 on, and zero padding before */
};

/* CREATE and ALTER PUBLICATION; CREATE EVENT TRIGGER, LOAD, CREATE and ALTER EXTENSION begin like it. */
struct named_statement {
	int type;
	const char *name;
	void *options;
	struct list *objects;
	union {
		struct publication_scope created;
		struct {
			int action;
			struct publication_scope scope;
		} altered; /* from 19 on */
	};
};

struct publication_object {
	int type, kind;
	const char *name;
	struct {
		int type;
		void *relation, *condition;
	} *table; /* of KIND_TABLE */
};
#define KIND_TABLE 0

struct owner_statement {
	int type, kind;
	void *relation;
	struct {
		int type;
		const char *value;
	} *object;
	void *owner;
};

struct reassign_statement {
	int type;
	struct list *roles;
	void *owner;
};

static struct {
	int reassign_owned, create_event_trigger, alter_event_trigger, create_publication, alter_publication, load, create_extension, alter_extension;
} tags;

/* ALTER … OWNER TO is a kind of statement of its own, whose number each major has anew. */
static bool is_change_of_owner(const int *statement)
{
	static int type;
	if (type == 0) {
		struct list *parsed = pg_parse_query("ALTER PUBLICATION p OWNER TO r");
		struct named_statement *raw = parsed->elements[0]; /* RawStmt: the statement is where others have their name */
		type = *(const int *)raw->name;
	}
	return *statement == type;
}

static bool is_owner(Oid role)
{
	Oid group = get_role_oid(OWNER_GROUP, true);
	return group != 0 && !superuser_arg(role) && has_privs_of_role(role, group);
}

static bool owns(Oid role, Oid catalog, Oid object)
{
	if (object_ownercheck != NULL)
		return object_ownercheck(catalog, object, role);
	return catalog == PUBLICATION_CATALOG ? pg_publication_ownercheck(object, role) : pg_event_trigger_ownercheck(object, role);
}

/* In this database, as for extensions: it may be the platform's own. */
static bool may_create(Oid role)
{
	if (object_aclcheck != NULL)
		return object_aclcheck(DATABASE_CATALOG, MyDatabaseId, role, RIGHT_TO_CREATE) == 0;
	return pg_database_aclcheck(MyDatabaseId, role, RIGHT_TO_CREATE) == 0;
}

static void execute(const char *query)
{
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	SetUserIdAndSecContext(user, security | WORK_OF_SHIM);
	SPI_connect();
	SPI_execute(query, false, 0);
	SPI_finish();
	SetUserIdAndSecContext(user, security);
}

/* Who calls is a superuser for the moment: nothing here may be found by a search path. */
static void give(Oid catalog, Oid object, Oid owner)
{
	char query[160];
	snprintf(query, sizeof query,
	         catalog == PUBLICATION_CATALOG ? "UPDATE pg_catalog.pg_publication SET pubowner = %u WHERE oid OPERATOR(pg_catalog.=) %u::pg_catalog.oid"
	                                        : "UPDATE pg_catalog.pg_event_trigger SET evtowner = %u WHERE oid OPERATOR(pg_catalog.=) %u::pg_catalog.oid",
	         owner, object);
	execute(query);
	changeDependencyOnOwner(catalog, object, owner);
}

/*
 * The functions of these are for superusers alone until somebody is given them, and so are the servers of postgres_fdw and the schema of pg_cron, which owners may open to others. Owners are, as
 * if the extension's script said it (pg_init_privs): a dump does not repeat it. Owners may also write PostGIS' spatial_ref_sys, which every restore of a dump does.
 */
static const char *const opened[] = {"amcheck", "pg_cron", "pg_stat_statements", "pg_walinspect", "postgis", "postgres_fdw"};

#define OF_EXTENSION(catalog)                                                                                                                                  \
	"(SELECT objid FROM pg_catalog.pg_depend WHERE classid OPERATOR(pg_catalog.=) " catalog                                                                     \
	"::pg_catalog.oid AND refclassid OPERATOR(pg_catalog.=) 3079::pg_catalog.oid AND refobjid OPERATOR(pg_catalog.=) %2$u::pg_catalog.oid)"
#define ADDED(acl, kind, owner, right, may_grant)                                                                                                              \
	"pg_catalog.array_append(coalesce(" acl ", pg_catalog.acldefault('" kind "', " owner ")), pg_catalog.makeaclitem(%1$u, " owner ", '" right "', " may_grant "))"

static void open_extension(const char *name)
{
	bool is_one = false; /* ALTER EXTENSION … SET SCHEMA has no name there */
	for (size_t i = 0; name != NULL && i < sizeof opened / sizeof *opened; i++)
		is_one |= strcmp(name, opened[i]) == 0;
	Oid group = is_one ? get_role_oid(OWNER_GROUP, true) : 0, extension = group == 0 ? 0 : get_extension_oid(name, true);
	if (extension == 0)
		return;
	char query[4096];
	snprintf(query, sizeof query,
	         "WITH opened AS (UPDATE pg_catalog.pg_proc SET proacl = " ADDED("proacl", "f", "proowner", "EXECUTE", "false") /* */
	         " WHERE NOT pg_catalog.has_function_privilege(%1$u::pg_catalog.oid, oid, 'EXECUTE') AND oid OPERATOR(pg_catalog.=) ANY " OF_EXTENSION("1255") /* */
	         " RETURNING oid, proacl) UPDATE pg_catalog.pg_init_privs SET initprivs = proacl FROM opened WHERE objoid OPERATOR(pg_catalog.=) oid"
	         " AND classoid OPERATOR(pg_catalog.=) 1255::pg_catalog.oid;"
	         "WITH opened AS (UPDATE pg_catalog.pg_foreign_data_wrapper SET fdwacl = " ADDED("fdwacl", "F", "fdwowner", "USAGE", "false") /* */
	         " WHERE NOT pg_catalog.has_foreign_data_wrapper_privilege(%1$u::pg_catalog.oid, oid, 'USAGE') AND oid OPERATOR(pg_catalog.=) ANY " /* */
	         OF_EXTENSION("2328") " RETURNING oid, fdwacl) INSERT INTO pg_catalog.pg_init_privs SELECT oid, 2328, 0, 'e', fdwacl FROM opened;"
	         "WITH opened AS (UPDATE pg_catalog.pg_class SET relacl = pg_catalog.array_append(relacl,"
	         " pg_catalog.format('" OWNER_GROUP "=awd/%%s', relowner::pg_catalog.regrole)::pg_catalog.aclitem)"
	         " WHERE relname OPERATOR(pg_catalog.=) 'spatial_ref_sys' AND NOT pg_catalog.aclcontains(relacl, pg_catalog.makeaclitem(%1$u, relowner, 'INSERT', false))"
	         " AND oid OPERATOR(pg_catalog.=) ANY " OF_EXTENSION("1259") /* */
	         " RETURNING oid, relacl) UPDATE pg_catalog.pg_init_privs SET initprivs = relacl FROM opened WHERE objoid OPERATOR(pg_catalog.=) oid"
	         " AND classoid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid;"
	         "WITH opened AS (UPDATE pg_catalog.pg_namespace SET nspacl = " ADDED("nspacl", "n", "nspowner", "USAGE", "true") /* */
	         " WHERE nspacl IS NULL AND oid OPERATOR(pg_catalog.=) ANY " OF_EXTENSION("2615") /* */
	         " RETURNING oid, nspacl) INSERT INTO pg_catalog.pg_init_privs SELECT oid, 2615, 0, 'e', nspacl FROM opened",
	         group, extension);
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	SetUserIdAndSecContext(BOOTSTRAP_SUPERUSER, security | LOCAL_USER_CHANGE);
	execute(query);
	SetUserIdAndSecContext(user, security);
}

/* Not with a condition beside them: to read one may run functions, as a constant does that is an array of a domain with checks. */
static bool names_schemas(const struct list *objects)
{
	bool has_schema = false;
	for (int i = 0; objects != NULL && i < objects->length; i++) {
		const struct publication_object *object = objects->elements[i];
		if (object->kind != KIND_TABLE)
			has_schema = true;
		else if (object->table->condition != NULL)
			return false;
	}
	return has_schema;
}

static bool is_for_all(struct publication_scope scope) { return scope.has_all_tables || scope.has_all_sequences; }

/* Names are to be found as the user finds them, whatever "$user" in his search path means for another. Until AtEOXact_GUC. */
static int keep_search_path(void)
{
	int level = NewGUCNestLevel();
	execute("SELECT pg_catalog.set_config('search_path', coalesce(pg_catalog.string_agg(pg_catalog.quote_ident(name), ', '), ''), true)"
	        " FROM pg_catalog.unnest(pg_catalog.current_schemas(false)) AS name");
	return level;
}

static bool is_loadable(const char *library)
{
	const char *name = strncmp(library, "$libdir/", 8) == 0 ? library + 8 : library;
	return strcmp(name, "auto_explain") == 0 || (server_major() >= 19 && strcmp(name, "pg_plan_advice") == 0);
}

/* An owner's own, which Postgres would refuse. */
static bool is_allowed(int tag, const struct named_statement *statement, Oid user)
{
	if (tag == tags.load)
		return is_loadable(statement->name);
	if (!may_create(user))
		return false;
	if (tag == tags.create_event_trigger)
		return true;
	if (tag == tags.create_publication)
		return is_for_all(statement->created) || names_schemas(statement->objects);
	if (tag != tags.alter_publication || is_change_of_owner(&statement->type))
		return false;
	if (!names_schemas(statement->objects) && !(server_major() >= 19 && is_for_all(statement->altered.scope)))
		return false;
	Oid publication = get_publication_oid(statement->name, true);
	return publication != 0 && owns(user, PUBLICATION_CATALOG, publication);
}

/*
 * What belongs to an owner may be given to another, as a dump does when it is restored. Postgres would let an event trigger be given to a superuser, and nobody could drop it
 * then. False: Postgres is to decide.
 */
static bool change_owner(Oid catalog, const struct owner_statement *statement, Oid user, int context)
{
	const char *name = statement->object->value;
	Oid object = catalog == PUBLICATION_CATALOG ? get_publication_oid(name, true) : get_event_trigger_oid(name, true);
	Oid owner = get_rolespec_oid(statement->owner, true);
	if (catalog == EVENT_TRIGGER_CATALOG && owner != 0 && superuser_arg(owner) && !superuser_arg(user) && errstart(ERROR, NULL)) {
		errcode(INSUFFICIENT_PRIVILEGE);
		errmsg("the owner of an event trigger must be an owner of the project");
		errfinish(__FILE__, __LINE__, __func__); /* does not return */
	}
	if (object == 0 || owner == 0 || !is_owner(owner) || !owns(user, catalog, object) || !has_privs_of_role(user, owner))
		return false;
	SetUserIdAndSecContext(BOOTSTRAP_SUPERUSER, context | LOCAL_USER_CHANGE);
	give(catalog, object, owner);
	SetUserIdAndSecContext(user, context);
	return true;
}

/* REASSIGN OWNED would refuse these. What it refuses otherwise ends this too. */
static void reassign(const struct reassign_statement *statement, Oid user, int context)
{
	Oid owner = get_rolespec_oid(statement->owner, true);
	if (owner == 0 || !is_owner(owner) || !has_privs_of_role(user, owner))
		return;
	for (int i = 0; i < statement->roles->length; i++) {
		Oid role = get_rolespec_oid(statement->roles->elements[i], true);
		if (role == 0 || superuser_arg(role) || !has_privs_of_role(user, role))
			continue;
		char query[1024];
		snprintf(query, sizeof query,
		         "UPDATE pg_catalog.pg_event_trigger SET evtowner = %1$u WHERE evtowner OPERATOR(pg_catalog.=) %2$u::pg_catalog.oid;"
		         "UPDATE pg_catalog.pg_publication SET pubowner = %1$u WHERE pubowner OPERATOR(pg_catalog.=) %2$u::pg_catalog.oid;"
		         "UPDATE pg_catalog.pg_shdepend SET refobjid = %1$u WHERE refobjid OPERATOR(pg_catalog.=) %2$u::pg_catalog.oid"
		         " AND refclassid OPERATOR(pg_catalog.=) 1260::pg_catalog.oid AND deptype OPERATOR(pg_catalog.=) 'o'"
		         " AND classid OPERATOR(pg_catalog.=) ANY ('{%3$u,%4$u}'::pg_catalog.oid[]) AND dbid OPERATOR(pg_catalog.=)"
		         " (SELECT oid FROM pg_catalog.pg_database WHERE datname OPERATOR(pg_catalog.=) pg_catalog.current_database())",
		         owner, role, EVENT_TRIGGER_CATALOG, PUBLICATION_CATALOG);
		SetUserIdAndSecContext(BOOTSTRAP_SUPERUSER, context | LOCAL_USER_CHANGE);
		execute(query);
		SetUserIdAndSecContext(user, context);
	}
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters, void *environment, void *receiver,
                       void *completion)
{
	if (tags.load == 0) {
		tags.create_event_trigger = GetCommandTagEnum("CREATE EVENT TRIGGER");
		tags.alter_event_trigger = GetCommandTagEnum("ALTER EVENT TRIGGER");
		tags.create_publication = GetCommandTagEnum("CREATE PUBLICATION");
		tags.alter_publication = GetCommandTagEnum("ALTER PUBLICATION");
		tags.create_extension = GetCommandTagEnum("CREATE EXTENSION");
		tags.alter_extension = GetCommandTagEnum("ALTER EXTENSION");
		tags.reassign_owned = GetCommandTagEnum("REASSIGN OWNED");
		tags.load = GetCommandTagEnum("LOAD");
	}
	int tag = CreateCommandTag(planned);
	if (tag == tags.create_extension || tag == tags.alter_extension) {
		standard_ProcessUtility(planned, query, read_only, context, parameters, environment, receiver, completion);
		open_extension(((struct named_statement *)utility_of(planned).statement)->name);
		return;
	}
	if (tag != tags.create_event_trigger && tag != tags.alter_event_trigger && tag != tags.create_publication && tag != tags.alter_publication &&
	    tag != tags.load && tag != tags.reassign_owned) {
		standard_ProcessUtility(planned, query, read_only, context, parameters, environment, receiver, completion);
		return;
	}
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	struct named_statement *statement = utility_of(planned).statement;
	bool is_alter = tag == tags.alter_event_trigger || tag == tags.alter_publication;
	Oid catalog = tag == tags.create_publication || tag == tags.alter_publication ? PUBLICATION_CATALOG : EVENT_TRIGGER_CATALOG;
	bool is_free = (security & RESTRICTED_OPERATION) == 0;
	if (is_free && is_alter && is_change_of_owner(&statement->type) && change_owner(catalog, (void *)statement, user, security))
		return;
	if (is_free && tag == tags.reassign_owned)
		reassign((void *)statement, user, security);
	bool is_raised = is_free && is_owner(user) && is_allowed(tag, statement, user);
	if (!is_raised) {
		standard_ProcessUtility(planned, query, read_only, context, parameters, environment, receiver, completion);
		return;
	}
	int settings = keep_search_path();
	SetUserIdAndSecContext(BOOTSTRAP_SUPERUSER, security | LOCAL_USER_CHANGE);
	standard_ProcessUtility(planned, query, read_only, context, parameters, environment, receiver, completion);
	if (tag == tags.create_publication)
		give(catalog, get_publication_oid(statement->name, false), user);
	else if (tag == tags.create_event_trigger)
		give(catalog, get_event_trigger_oid(statement->name, false), user);
	SetUserIdAndSecContext(user, security);
	AtEOXact_GUC(true, settings);
}

static bool is_event_trigger(Oid function) { return get_func_rettype(function) == EVENT_TRIGGER_TYPE; }

static uintptr_t pass_over(void *call)
{
	(void)call;
	return 0;
}

/* FmgrInfo of fmgr.h begins so. */
struct called_function {
	uintptr_t (*address)(void *call);
	Oid function;
};
#define CALL_STARTS 0

/* Only on a test platform can another superuser log in. Event triggers fire for that one, as they do in any Postgres. */
static bool has_platform_rights(void)
{
	Oid session = GetSessionUserId();
	return session == BOOTSTRAP_SUPERUSER || (superuser() && !superuser_arg(session));
}

static void on_function(int event, void *called, uintptr_t *argument)
{
	(void)argument;
	struct called_function *function = called;
	if (event == CALL_STARTS && is_event_trigger(function->function) && (creating_extension || has_platform_rights()))
		function->address = pass_over;
}

/* catalog/objectaccess.h; a search for a name without a schema. */
#define NAMESPACE_SEARCH 3
#define FIRST_NORMAL_OBJECT 16384
#define PUBLIC_SCHEMA 2200
struct namespace_search {
	bool is_named, is_found;
};

static bool is_librarys_superuser(void)
{
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	return user == BOOTSTRAP_SUPERUSER && ParallelWorkerNumber < 0 && strcmp(GetBackendTypeDesc(MyBackendType), "background worker") == 0;
}

static void on_access(int access, Oid catalog, Oid object, int part, void *argument)
{
	(void)catalog;
	(void)part;
	struct namespace_search *search = argument;
	if (access == NAMESPACE_SEARCH && !search->is_named && (object >= FIRST_NORMAL_OBJECT || object == PUBLIC_SCHEMA) && is_librarys_superuser())
		search->is_found = false;
}

/* The libraries are loaded. Without workers of theirs the hook would only cost: with it, Postgres works out each search path anew. */
static void on_start(void)
{
	const char *libraries = GetConfigOption("shared_preload_libraries", false, false);
	if (object_access_hook == NULL && libraries[0] != '\0' && strcmp(libraries, "pg_stat_statements") != 0)
		object_access_hook = on_access;
}

void owner_load(void)
{
	if (hook_utility(on_utility) == NULL)
		return;
	needs_fmgr_hook = is_event_trigger;
	fmgr_hook = on_function;
	shmem_startup_hook = on_start;
}

/*
 * Gives project owners their privileges on the objects of extensions, which belong to the superuser. Owners never own
 * these objects, because they could then change what later scripts and compiled code rely on.
 *
 * - When an extension is created or updated, owners get what they need to use it.
 * - An owner's GRANT or REVOKE on such an object runs as the superuser. The object's owner is therefore the grantor,
 *   and a dump contains a plain GRANT. TRIGGER and REFERENCES are never granted: both attach users' code to a table
 *   that a superuser may write.
 */
#include <stdio.h>
#include <string.h>

#include "../server.h"
#include "privileges.h"

/*
 * Extensions whose code has been reviewed. By default, only superusers can use their functions, the
 * foreign-data wrapper of postgres_fdw and the schema of pg_cron. Owners get the schema with the grant option. The
 * grants are recorded in pg_init_privs, as if the extension's script had made them, so dumps omit them. Owners may also
 * write PostGIS' spatial_ref_sys, as every restore of a dump does.
 */
static const char *const opened[] = {"amcheck",       "pg_cron", "pg_stat_statements",
                                     "pg_walinspect", "postgis", "postgres_fdw"};

// clang-format off
#define OF_EXTENSION(catalog) \
	"(SELECT objid FROM pg_catalog.pg_depend WHERE classid OPERATOR(pg_catalog.=) " catalog "::pg_catalog.oid" \
	" AND refclassid OPERATOR(pg_catalog.=) 3079::pg_catalog.oid" \
	" AND refobjid OPERATOR(pg_catalog.=) %2$u::pg_catalog.oid)"
#define ADDED(acl, kind, owner, right, may_grant) \
	"pg_catalog.array_append(coalesce(" acl ", pg_catalog.acldefault('" kind "', " owner "))," \
	" pg_catalog.makeaclitem(%1$u, " owner ", '" right "', " may_grant "))"

/*
 * A printf format for the SQL that grants privileges on an extension. Its arguments are the OIDs of the owners' group
 * and of the extension.
 */
static const char grant_to_owners[] =
	"WITH opened AS (UPDATE pg_catalog.pg_proc SET proacl = " ADDED("proacl", "f", "proowner", "EXECUTE", "false")
	" WHERE NOT pg_catalog.has_function_privilege(%1$u::pg_catalog.oid, oid, 'EXECUTE')"
	" AND oid OPERATOR(pg_catalog.=) ANY " OF_EXTENSION("1255") " RETURNING oid, proowner)"
	" UPDATE pg_catalog.pg_init_privs SET initprivs = " ADDED("initprivs", "f", "proowner", "EXECUTE", "false")
	" FROM opened WHERE objoid OPERATOR(pg_catalog.=) oid AND classoid OPERATOR(pg_catalog.=) 1255::pg_catalog.oid;"

	"WITH opened AS (UPDATE pg_catalog.pg_foreign_data_wrapper"
	" SET fdwacl = " ADDED("fdwacl", "F", "fdwowner", "USAGE", "false")
	" WHERE NOT pg_catalog.has_foreign_data_wrapper_privilege(%1$u::pg_catalog.oid, oid, 'USAGE')"
	" AND oid OPERATOR(pg_catalog.=) ANY " OF_EXTENSION("2328") " RETURNING oid, fdwowner)"
	" INSERT INTO pg_catalog.pg_init_privs"
	" SELECT oid, 2328, 0, 'e', " ADDED("NULL", "F", "fdwowner", "USAGE", "false") " FROM opened;"

	"WITH opened AS (UPDATE pg_catalog.pg_class SET relacl = pg_catalog.array_append(relacl,"
	" pg_catalog.format('" OWNER_GROUP "=awd/%%s', relowner::pg_catalog.regrole)::pg_catalog.aclitem)"
	" WHERE relname OPERATOR(pg_catalog.=) 'spatial_ref_sys'"
	" AND NOT pg_catalog.aclcontains(relacl, pg_catalog.makeaclitem(%1$u, relowner, 'INSERT', false))"
	" AND oid OPERATOR(pg_catalog.=) ANY " OF_EXTENSION("1259")
	" RETURNING oid, relacl[pg_catalog.cardinality(relacl)] AS added)"
	" UPDATE pg_catalog.pg_init_privs SET initprivs = pg_catalog.array_append(initprivs, added)"
	" FROM opened WHERE objoid OPERATOR(pg_catalog.=) oid AND classoid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid;"

	"WITH opened AS (UPDATE pg_catalog.pg_namespace SET nspacl = " ADDED("nspacl", "n", "nspowner", "USAGE", "true")
	" WHERE nspacl IS NULL AND oid OPERATOR(pg_catalog.=) ANY " OF_EXTENSION("2615") " RETURNING oid, nspacl)"
	" INSERT INTO pg_catalog.pg_init_privs SELECT oid, 2615, 0, 'e', nspacl FROM opened";
// clang-format on

// clang-format off
#define IN_TRUSTED_LANGUAGE "prolang IN (SELECT oid FROM pg_language WHERE lanpltrusted)"
#define MEMBERS(catalog) \
	" FROM " catalog " WHERE (tableoid, oid) IN (SELECT classid, objid FROM pg_depend" \
	"  WHERE refclassid = 'pg_extension'::regclass AND refobjid = %1$u AND deptype = 'e')"

/*
 * Selects the grants for an extension that the operator allows. A compiled function that its script has revoked may
 * reach the server's files, so it stays closed, unless it only resets something.
 */
static const char grants_of_allowed[] =
	"SELECT string_agg(format('GRANT ALL ON %%s TO " OWNER_GROUP "', name), ';') FROM ("
	" SELECT format('SCHEMA %%I', nspname)" MEMBERS("pg_namespace")
	"  AND NOT has_schema_privilege('" OWNER_GROUP "', oid, 'CREATE')"
	" UNION ALL SELECT format('FOREIGN DATA WRAPPER %%I', fdwname)" MEMBERS("pg_foreign_data_wrapper")
	"  AND NOT has_foreign_data_wrapper_privilege('" OWNER_GROUP "', oid, 'USAGE')"
	" UNION ALL SELECT 'ROUTINE ' || oid::regprocedure" MEMBERS("pg_proc")
	"  AND NOT has_function_privilege('" OWNER_GROUP "', oid, 'EXECUTE')"
	"  AND (" IN_TRUSTED_LANGUAGE " OR pronargs = 0 AND proname ~ '(^|_)reset(_|$)')"
	") AS objects (name)";

/* pg_write_all_data covers the other ways to write a table. */
static const char grants_on_tables[] =
	"SELECT 'GRANT TRUNCATE ON ' || string_agg(oid::regclass::text, ',') || ' TO " OWNER_GROUP "'" MEMBERS("pg_class")
	" AND relkind IN ('r', 'p') AND NOT has_table_privilege('" OWNER_GROUP "', oid, 'TRUNCATE')";

#define ACLS(catalog, acl, kind, owner) \
	"SELECT tableoid, oid, " acl ", acldefault('" kind "', " owner ")" MEMBERS(catalog)
#define IS_FOR_OWNERS "starts_with(item::text, '" OWNER_GROUP "=')"

/*
 * Records the owners' group's privileges on an extension's objects as initial, so dumps omit them. Postgres would
 * record an object's whole list, and dumps would then lose the grants that users have made.
 */
static const char record_as_initial[] =
	"WITH changed AS (SELECT catalog, id, initprivs IS NULL AS is_new,"
	"  ARRAY(SELECT item FROM unnest(initial) AS item WHERE NOT " IS_FOR_OWNERS ")"
	"   || ARRAY(SELECT item FROM unnest(acl) AS item WHERE " IS_FOR_OWNERS ") AS items"
	" FROM (" ACLS("pg_namespace", "nspacl", "n", "nspowner")
	"  UNION ALL " ACLS("pg_foreign_data_wrapper", "fdwacl", "F", "fdwowner")
	"  UNION ALL " ACLS("pg_proc", "proacl", "f", "proowner")
	"  UNION ALL " ACLS("pg_class", "relacl", "r", "relowner") " AND relkind IN ('r', 'p')"
	" ) AS objects (catalog, id, acl, standard)"
	"  LEFT JOIN pg_init_privs ON (classoid, objoid, objsubid) = (catalog, id, 0),"
	"  coalesce(initprivs, standard) AS initial"
	" WHERE EXISTS (SELECT FROM unnest(acl) AS item WHERE " IS_FOR_OWNERS " AND NOT item = ANY (initial))),"
	" updated AS (UPDATE pg_init_privs SET initprivs = items FROM changed"
	"  WHERE (classoid, objoid, objsubid) = (catalog, id, 0))"
	" INSERT INTO pg_init_privs SELECT id, catalog, 0, 'e', items FROM changed WHERE is_new";

#define OPEN_ROUTINE \
	IN_TRUSTED_LANGUAGE " OR has_function_privilege(oid, 'EXECUTE')" \
	" OR NOT EXISTS (SELECT FROM pg_init_privs WHERE classoid = t.tableoid AND objoid = t.oid)"

/*
 * The kinds of objects on which owners may grant privileges. `in_schemas` selects those of ALL ... IN SCHEMA, and
 * `is_open` those that owners may pass on. pg_cron's scheduler is a superuser, so its schema must get no user's table.
 */
static const struct kind {
	const char *word;
	Oid catalog;
	const char *table, *owner, *in_schemas, *is_open;
} kinds[] = {
	{"TABLE", RelationRelationId, "pg_class", "relowner", "relkind IN ('r', 'p', 'v', 'm', 'f') AND relnamespace",
	 "true"},
	{"SEQUENCE", RelationRelationId, "pg_class", "relowner", "relkind = 'S' AND relnamespace", "true"},
	{"FUNCTION", ProcedureRelationId, "pg_proc", "proowner", "prokind <> 'p' AND pronamespace", OPEN_ROUTINE},
	{"PROCEDURE", ProcedureRelationId, "pg_proc", "proowner", "prokind = 'p' AND pronamespace", OPEN_ROUTINE},
	{"ROUTINE", ProcedureRelationId, "pg_proc", "proowner", "pronamespace", OPEN_ROUTINE},
	{"SCHEMA", NamespaceRelationId, "pg_namespace", "nspowner", NULL, "nspname <> 'cron'"},
	{"FOREIGN DATA WRAPPER", ForeignDataWrapperRelationId, "pg_foreign_data_wrapper", "fdwowner", NULL,
	 "has_foreign_data_wrapper_privilege(oid, 'USAGE')"},
};

/*
 * Selects two lists of qualified names: the objects for the superuser's statement, and the others. The members of
 * plpgsql are the platform's own objects, on which owners can grant nothing.
 */
static const char split_objects[] =
	"SELECT string_agg(name, ',') FILTER (WHERE is_raised), string_agg(name, ',') FILTER (WHERE NOT is_raised)"
	" FROM (SELECT (pg_identify_object(tableoid, oid, 0)).identity, %s IN (SELECT oid FROM pg_roles WHERE rolsuper)"
	"  AND EXISTS (SELECT FROM pg_depend WHERE classid = t.tableoid AND objid = t.oid AND deptype = 'e'"
	"   AND refobjid NOT IN (SELECT oid FROM pg_extension WHERE extname = 'plpgsql')) AND (%s)"
	"  FROM %s t WHERE %s = ANY ('{0%s}')) AS objects (name, is_raised)";
// clang-format on

/*
 * Runs the GRANT statements that `query` selects, without the hooks and event triggers of users' statements. Returns
 * false if there are none.
 */
static bool run_selected(const char *query)
{
	const char *text = query == NULL ? NULL : query_catalogs(query).first;
	const List *statements = text == NULL ? NULL : pg_parse_query(text);
	for (int i = 0; statements != NULL && i < statements->length; i++) {
		ExecuteGrantStmt((GrantStmt *)((RawStmt *)list_nth(statements, i))->stmt);
		CommandCounterIncrement();
	}
	return statements != NULL;
}

void extension_grant_to_owners(Oid extension)
{
	const char *name = get_extension_name(extension);
	if (name == NULL)
		return;
	extension_note_use(name, ".control");
	bool is_reviewed = false;
	for (size_t i = 0; i < sizeof opened / sizeof *opened; i++)
		is_reviewed |= strcmp(name, opened[i]) == 0;
	Oid group = is_reviewed || extension_is_allowed(name) ? get_role_oid(OWNER_GROUP, true) : 0;
	if (group == 0)
		return;
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	SetUserIdAndSecContext(BOOTSTRAP_SUPERUSERID, security | SECURITY_LOCAL_USERID_CHANGE);
	int level = use_catalog_path();
	bool has_granted = false;
	if (is_reviewed) {
		execute_as_shim(psprintf(grant_to_owners, group, extension));
	} else {
		has_granted = run_selected(psprintf(grants_of_allowed, extension));
		/* The script has loaded the extension's library, so Postgres now knows its settings. */
		run_selected(extension_settings_query());
	}
	has_granted |= run_selected(psprintf(grants_on_tables, extension));
	if (has_granted)
		query_catalogs(psprintf(record_as_initial, extension));
	AtEOXact_GUC(true, level);
	SetUserIdAndSecContext(user, security);
}

static GrantStmt *example_of(const struct kind *kind, const char *privileges, const char *objects)
{
	return parse_example(psprintf("GRANT %s ON %s %s TO PUBLIC", privileges, kind->word, objects));
}

/* The numbers of object types differ between majors, so they are learnt from examples. */
static const struct kind *kind_of(const GrantStmt *statement)
{
	static int types[sizeof kinds / sizeof *kinds];
	for (size_t i = 0; i < sizeof kinds / sizeof *kinds; i++) {
		if (types[i] == 0)
			types[i] = example_of(&kinds[i], "ALL", "x")->objtype;
		if (types[i] == statement->objtype)
			return &kinds[i];
	}
	return NULL;
}

/* Returns the OID of an object or a schema that the statement names, or 0. */
static Oid look_up(const GrantStmt *statement, const struct kind *kind, void *name)
{
	if (statement->targtype != ACL_TARGET_OBJECT || kind->catalog == NamespaceRelationId)
		return get_namespace_oid(((String *)name)->sval, true);
	if (kind->catalog == RelationRelationId)
		return RangeVarGetRelidExtended(name, NoLock, RVR_MISSING_OK, NULL, NULL);
	if (kind->catalog == ProcedureRelationId)
		return LookupFuncWithArgs(statement->objtype, name, true);
	return get_foreign_data_wrapper_oid(((String *)name)->sval, true);
}

/* Returns the OIDs, each after a comma. `has_member` is set if one is an extension's, and cleared if one is unknown. */
static const char *look_up_all(const GrantStmt *statement, const struct kind *kind, bool *has_member)
{
	char *oids = palloc0((size_t)statement->objects->length * sizeof ",4294967295"), *end = oids;
	for (int i = 0; i < statement->objects->length; i++) {
		Oid object = look_up(statement, kind, list_nth(statement->objects, i));
		if (has_member != NULL)
			*has_member = object != 0 && (*has_member || getExtensionOfObject(kind->catalog, object) != 0);
		if (object == 0)
			break;
		end += sprintf(end, ",%u", object);
	}
	return oids;
}

static struct two_values split(const GrantStmt *statement, const struct kind *kind)
{
	bool is_for_schemas = statement->targtype != ACL_TARGET_OBJECT, may_have_member = is_for_schemas;
	const char *oids = look_up_all(statement, kind, &may_have_member);
	if (!may_have_member)
		return (struct two_values){0};
	const char *column = is_for_schemas ? kind->in_schemas : "oid";
	return query_catalogs(psprintf(split_objects, kind->owner, kind->is_open, kind->table, column, oids));
}

/* Returns a copy of the planned statement that names other objects. */
static void *with_objects(void *planned, const struct kind *kind, const char *objects)
{
	void *copy = copyObjectImpl(planned);
	GrantStmt *statement = utility_of(copy).statement;
	statement->targtype = ACL_TARGET_OBJECT;
	statement->objects = example_of(kind, "ALL", objects)->objects;
	return copy;
}

/* Prepares a statement for the superuser. Returns false if it has no privilege left. */
static bool restrict_statement(GrantStmt *statement, const struct kind *kind)
{
	for (int i = 0; i < statement->grantees->length; i++) {
		RoleSpec *grantee = list_nth(statement->grantees, i);
		if (grantee->roletype == ROLESPEC_PUBLIC)
			continue;
		/* CURRENT_USER is about to change. */
		grantee->rolename = GetUserNameFromId(get_rolespec_oid(grantee, false), false);
		grantee->roletype = ROLESPEC_CSTRING;
	}
	if (!statement->is_grant || strcmp(kind->word, "TABLE") != 0)
		return true;
	const List *asked = statement->privileges;
	statement->privileges =
	    asked == NULL ? example_of(kind, "SELECT, INSERT, UPDATE, DELETE, TRUNCATE", "x")->privileges : NULL;
	for (int i = 0; asked != NULL && i < asked->length; i++) {
		AccessPriv *privilege = list_nth(asked, i);
		const char *name = privilege->priv_name;
		if (name != NULL && strcmp(name, "trigger") != 0 && strcmp(name, "references") != 0) {
			statement->privileges = lappend(statement->privileges, privilege);
		} else if (errstart(WARNING, NULL)) {
			errcode(ERRCODE_WARNING_PRIVILEGE_NOT_GRANTED);
			errmsg("privilege %s cannot be granted on the tables of an extension", name == NULL ? "all" : name);
			errfinish(__FILE__, __LINE__, __func__);
		}
	}
	return statement->privileges != NULL;
}

/* After a REVOKE, owners keep their access, as an object's owner would. pg_read_all_data covers the other kinds. */
static void restore_access(const GrantStmt *statement, const struct kind *kind)
{
	bool is_routine = kind->catalog == ProcedureRelationId;
	if (statement->is_grant || (!is_routine && kind->catalog != ForeignDataWrapperRelationId))
		return;
	CommandCounterIncrement();
	run_selected(
	    psprintf("SELECT 'GRANT ALL ON %s ' || string_agg((pg_identify_object(tableoid, oid, 0)).identity, ',')"
	             " || ' TO " OWNER_GROUP "' FROM %s WHERE oid = ANY ('{0%s}') AND NOT has_%s_privilege('" OWNER_GROUP
	             "', oid, '%s')",
	             kind->word, kind->table, look_up_all(statement, kind, NULL),
	             is_routine ? "function" : "foreign_data_wrapper", is_routine ? "EXECUTE" : "USAGE"));
}

void extension_grant_run(void *planned, const char *query, bool read_only, int context, void *parameters,
                         void *environment, void *receiver, void *completion)
{
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	const GrantStmt *statement = utility_of(planned).statement;
	bool may_raise = (security & SECURITY_RESTRICTED_OPERATION) == 0 && statement->grantor == NULL && !XactReadOnly &&
	                 is_project_owner(user);
	/* Migrations revoke ALL FUNCTIONS IN SCHEMA from PUBLIC, and expect the operators of extensions to keep working. */
	bool is_wide_revoke = !statement->is_grant && statement->targtype != ACL_TARGET_OBJECT;
	const struct kind *kind = may_raise && !is_wide_revoke ? kind_of(statement) : NULL;
	struct two_values names = kind == NULL ? (struct two_values){0} : split(statement, kind);
	if (names.first == NULL)
		return standard_ProcessUtility(planned, query, read_only, context, parameters, environment, receiver,
		                               completion);
	void *raised = with_objects(planned, kind, names.first);
	if (restrict_statement(utility_of(raised).statement, kind)) {
		int level = use_catalog_path();
		SetUserIdAndSecContext(BOOTSTRAP_SUPERUSERID, security | SECURITY_LOCAL_USERID_CHANGE);
		standard_ProcessUtility(raised, query, false, context, parameters, environment, receiver, completion);
		restore_access(utility_of(raised).statement, kind);
		SetUserIdAndSecContext(user, security);
		AtEOXact_GUC(true, level);
	}
	if (names.second != NULL)
		standard_ProcessUtility(with_objects(planned, kind, names.second), query, false, context, parameters,
		                        environment, receiver, completion);
}

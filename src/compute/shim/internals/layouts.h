/*
 * The types, constants and structures that the shim copies from Postgres, under Postgres' names. symbols.h has the
 * functions and variables. One build of the shim serves every major, so it cannot include Postgres' headers.
 *
 * This file is a table, and contains only the entries below. server.h expands them to declarations. check/check.c
 * expands them to assertions against the real headers. See docs/internals/postgres-dependencies.md.
 *
 *   TYPE(name, type)                     a typedef
 *   CALLBACK(result, name, parameters)   a typedef of a function pointer
 *   CONSTANT(name, value)                a macro or an enum value
 *   DERIVED(name, value, expression)     a constant that Postgres has no name for
 *   VARYING(name, value)                 a constant that depends on the major; the shim reads it as name()
 *   STRUCT(name, fields)                 the first fields of a structure, each a FIELD or a METHOD
 *   WHOLE_STRUCT(name, fields)           all fields, for a structure that the shim allocates, copies or indexes
 *   STORAGE(name, bytes)                 enough room for a structure, without its fields
 *   OFFSET(struct, type, field, offset)  one field; declares struct_field(pointer) and struct_field_offset()
 *   ASSUME(condition)                    any other fact that the code relies on
 *   PRIVATE_NAME(name, text)             a string in Postgres' source
 *   SINCE(major, entries)                entries that apply only from this major on
 *   BEFORE(major, entries)               entries that apply only to earlier majors
 *   UNCHECKED(entries)                   entries that cannot be compared with a header
 *
 * BY_MAJOR lists one value for each major, from 15 to 19. `void *` stands for any pointer, and `int` for any enum.
 */

/* --- Basic types and limits: c.h, postgres.h, pg_config.h, nodes/pg_list.h, lib/ilist.h --- */

TYPE(Oid, uint32_t)
TYPE(Datum, uintptr_t)
CONSTANT(STATUS_OK, 0)
CONSTANT(STATUS_ERROR, -1)
CONSTANT(MAXPGPATH, 1024)
CONSTANT(NAMEDATALEN, 64)
CONSTANT(VARHDRSZ, 4)
CONSTANT(FUNC_MAX_ARGS, 100)
DERIVED(POSTGRES_EPOCH_DAYS, 10957, POSTGRES_EPOCH_JDATE - UNIX_EPOCH_JDATE)
/* float8 must be passed by value, because session.c stores a double directly in a Datum. */
ASSUME(FLOAT8PASSBYVAL)

STRUCT(Node,
	FIELD(int, type))
WHOLE_STRUCT(ListCell,
	FIELD(void *, ptr_value))
OFFSET(ListCell, Oid, oid_value, 0)
STRUCT(List,
	FIELD(int, type)
	FIELD(int, length)
	FIELD(int, max_length)
	FIELD(ListCell *, elements))
WHOLE_STRUCT(pg_prng_state,
	FIELD(uint64_t, s0)
	FIELD(uint64_t, s1))
STRUCT(dlist_node,
	FIELD(dlist_node *, prev)
	FIELD(dlist_node *, next))

/* --- Errors: utils/elog.h, utils/errcodes.h --- */

CONSTANT(DEBUG5, 10)
CONSTANT(WARNING, 19)
CONSTANT(ERROR, 21)
CONSTANT(FATAL, 22)
CONSTANT(ERRCODE_WARNING_PRIVILEGE_NOT_GRANTED, SQLSTATE('0', '1', '0', '0', '7'))
CONSTANT(ERRCODE_CONNECTION_FAILURE, SQLSTATE('0', '8', '0', '0', '6'))
CONSTANT(ERRCODE_FEATURE_NOT_SUPPORTED, SQLSTATE('0', 'A', '0', '0', '0'))
CONSTANT(ERRCODE_READ_ONLY_SQL_TRANSACTION, SQLSTATE('2', '5', '0', '0', '6'))
CONSTANT(ERRCODE_INVALID_PASSWORD, SQLSTATE('2', '8', 'P', '0', '1'))
CONSTANT(ERRCODE_E_R_E_PROHIBITED_SQL_STATEMENT_ATTEMPTED, SQLSTATE('3', '8', '0', '0', '3'))
CONSTANT(ERRCODE_T_R_SERIALIZATION_FAILURE, SQLSTATE('4', '0', '0', '0', '1'))
CONSTANT(ERRCODE_INSUFFICIENT_PRIVILEGE, SQLSTATE('4', '2', '5', '0', '1'))
CONSTANT(ERRCODE_DISK_FULL, SQLSTATE('5', '3', '1', '0', '0'))
CONSTANT(ERRCODE_OUT_OF_MEMORY, SQLSTATE('5', '3', '2', '0', '0'))
CONSTANT(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, SQLSTATE('5', '5', '0', '0', '0'))
CONSTANT(ERRCODE_QUERY_CANCELED, SQLSTATE('5', '7', '0', '1', '4'))
CONSTANT(ERRCODE_ADMIN_SHUTDOWN, SQLSTATE('5', '7', 'P', '0', '1'))
CONSTANT(ERRCODE_INTERNAL_ERROR, SQLSTATE('X', 'X', '0', '0', '0'))

STRUCT(ErrorData,
	FIELD(int, elevel)
	FIELD(bool, output_to_server)
	FIELD(bool, output_to_client)
	FIELD(bool, hide_stmt)
	FIELD(bool, hide_ctx)
	FIELD(const char *, filename)
	FIELD(int, lineno)
	FIELD(const char *, funcname)
	FIELD(const char *, domain)
	FIELD(const char *, context_domain)
	FIELD(int, sqlerrcode)
	FIELD(char *, message)
	FIELD(char *, detail)
	FIELD(char *, detail_log)
	FIELD(char *, hint)
	FIELD(char *, context)
	FIELD(char *, backtrace)
	FIELD(const char *, message_id))
WHOLE_STRUCT(ErrorContextCallback,
	FIELD(ErrorContextCallback *, previous)
	METHOD(void, callback, (void *argument))
	FIELD(void *, arg))
CALLBACK(void, emit_log_hook_type, (ErrorData *error))
/* The critical sections that Postgres enters only to read into a buffer (pgaio_io_perform_synchronously). */
UNCHECKED(VARYING(READ_CRITICAL_SECTIONS, BY_MAJOR(0, 0, 0, 1, 1)))

/* --- Catalogs and privileges: catalog/, utils/fmgroids.h, miscadmin.h --- */

CONSTANT(FirstNormalObjectId, 16384)
CONSTANT(BOOTSTRAP_SUPERUSERID, 10)
CONSTANT(ROLE_PG_READ_ALL_DATA, 6181)
CONSTANT(PG_PUBLIC_NAMESPACE, 2200)
CONSTANT(DEFAULTTABLESPACE_OID, 1663)
CONSTANT(GLOBALTABLESPACE_OID, 1664)
CONSTANT(EVENT_TRIGGEROID, 3838)
CONSTANT(REGTYPEOID, 2206)

CONSTANT(DatabaseRelationId, 1262)
CONSTANT(EventTriggerRelationId, 3466)
CONSTANT(ExtensionRelationId, 3079)
CONSTANT(ForeignDataWrapperRelationId, 2328)
CONSTANT(LargeObjectRelationId, 2613)
CONSTANT(NamespaceRelationId, 2615)
CONSTANT(ProcedureRelationId, 1255)
CONSTANT(PublicationRelationId, 6104)
CONSTANT(RelationRelationId, 1259)
/* These catalog OIDs are hard-coded in SQL strings in privileges/ and session-pins.c. */
ASSUME(RelationRelationId == 1259 && AuthIdRelationId == 1260 && ForeignDataWrapperRelationId == 2328)
ASSUME(NamespaceRelationId == 2615 && ExtensionRelationId == 3079)

/* What extension-code.c needs to read the row of a function, an extension or a database. */
CONSTANT(INTERNALlanguageId, 12)
CONSTANT(ClanguageId, 13)
CONSTANT(PROKIND_AGGREGATE, 'a')
OFFSET(HeapTupleData, void *, t_data, 16)
OFFSET(HeapTupleHeaderData, uint8_t, t_hoff, 22)
OFFSET(FormData_pg_proc, Oid, proowner, 72)
OFFSET(FormData_pg_proc, Oid, prolang, 76)
OFFSET(FormData_pg_proc, char, prokind, 96)
OFFSET(FormData_pg_proc, bool, prosecdef, 97)
OFFSET(FormData_pg_extension, Oid, extowner, 68)
ASSUME(offsetof(FormData_pg_database, datdba) == 68)
DERIVED(WORKER_LIBRARY_OFFSET, 204, offsetof(BackgroundWorker, bgw_library_name))

CONSTANT(F_ARRAY_IN, 750)
CONSTANT(F_NEXTVAL, 1574)
CONSTANT(F_CURRVAL, 1575)
CONSTANT(F_SETVAL_REGCLASS_INT8, 1576)
CONSTANT(F_SETSEED, 1599)
CONSTANT(F_SETVAL_REGCLASS_INT8_BOOL, 1765)
CONSTANT(F_SET_CONFIG, 2078)
CONSTANT(F_PG_PREPARED_STATEMENT, 2510)
CONSTANT(F_LASTVAL, 2559)
CONSTANT(F_PG_NOTIFY, 3036)
/* The two pg_logical_emit_message functions. Postgres 17 has renamed their constants. */
BEFORE(17,
	ASSUME(F_PG_LOGICAL_EMIT_MESSAGE_BOOL_TEXT_TEXT == 3577 && F_PG_LOGICAL_EMIT_MESSAGE_BOOL_TEXT_BYTEA == 3578))
SINCE(17,
	DERIVED(EMIT_TEXT_MESSAGE, 3577, F_PG_LOGICAL_EMIT_MESSAGE_BOOL_TEXT_TEXT_BOOL)
	DERIVED(EMIT_BYTEA_MESSAGE, 3578, F_PG_LOGICAL_EMIT_MESSAGE_BOOL_TEXT_BYTEA_BOOL))
CONSTANT(F_PG_CREATE_PHYSICAL_REPLICATION_SLOT, 3779)
CONSTANT(F_PG_CREATE_LOGICAL_REPLICATION_SLOT, 3786)
CONSTANT(F_PG_SHOW_REPLICATION_ORIGIN_STATUS, 6014)
/* The OID range of the five pg_copy_physical_replication_slot and pg_copy_logical_replication_slot functions. */
DERIVED(FIRST_COPY_SLOT, 4220, F_PG_COPY_PHYSICAL_REPLICATION_SLOT_NAME_NAME_BOOL)
DERIVED(LAST_COPY_SLOT, 4224, F_PG_COPY_LOGICAL_REPLICATION_SLOT_NAME_NAME)
CONSTANT(PROVOLATILE_IMMUTABLE, 'i')
CONSTANT(RELKIND_RELATION, 'r')
CONSTANT(RELKIND_INDEX, 'i')
CONSTANT(RELKIND_SEQUENCE, 'S')
CONSTANT(RELKIND_MATVIEW, 'm')
CONSTANT(RELKIND_PARTITIONED_TABLE, 'p')
/* The ID of Postgres' system cache of constraints. */
CONSTANT(CONSTROID, 19)

CONSTANT(ACL_SELECT, 1 << 1)
CONSTANT(ACL_EXECUTE, 1 << 7)
CONSTANT(ACL_USAGE, 1 << 8)
CONSTANT(ACL_CREATE, 1 << 9)
CONSTANT(ACLCHECK_OK, 0)
CONSTANT(SECURITY_LOCAL_USERID_CHANGE, 1)
CONSTANT(SECURITY_RESTRICTED_OPERATION, 2)
CONSTANT(SECURITY_NOFORCE_RLS, 4)

CONSTANT(OAT_POST_CREATE, 0)
CONSTANT(OAT_DROP, 1)
CONSTANT(OAT_POST_ALTER, 2)
CONSTANT(OAT_NAMESPACE_SEARCH, 3)
CONSTANT(OAT_FUNCTION_EXECUTE, 4)
STRUCT(ObjectAccessNamespaceSearch,
	FIELD(bool, ereport_on_violation)
	FIELD(bool, result))
CALLBACK(void, object_access_hook_type, (int access, Oid catalog, Oid object, int part, void *argument))

/* --- Parse nodes: nodes/parsenodes.h. They decide which statements run as the superuser (owner.c). --- */

STRUCT(RawStmt,
	FIELD(int, type)
	FIELD(Node *, stmt))
STRUCT(String,
	FIELD(int, type)
	FIELD(const char *, sval))
STRUCT(DefElem,
	FIELD(int, type)
	FIELD(const char *, defnamespace)
	FIELD(const char *, defname)
	FIELD(void *, arg))

STRUCT(PublicationTable,
	FIELD(int, type)
	FIELD(void *, relation)
	FIELD(void *, whereClause))
CONSTANT(PUBLICATIONOBJ_TABLE, 0)
STRUCT(PublicationObjSpec,
	FIELD(int, type)
	FIELD(int, pubobjtype)
	FIELD(const char *, name)
	FIELD(PublicationTable *, pubtable))
STRUCT(CreatePublicationStmt,
	FIELD(int, type)
	FIELD(const char *, pubname)
	FIELD(List *, options)
	FIELD(List *, pubobjects)
	FIELD(bool, for_all_tables)
	SINCE(19, FIELD(bool, for_all_sequences)))
STRUCT(AlterPublicationStmt,
	FIELD(int, type)
	FIELD(const char *, pubname)
	FIELD(List *, options)
	FIELD(List *, pubobjects)
	SINCE(19,
		FIELD(int, action)
		FIELD(bool, for_all_tables)
		FIELD(bool, for_all_sequences)))
STRUCT(CreateEventTrigStmt,
	FIELD(int, type)
	FIELD(const char *, trigname))
STRUCT(LoadStmt,
	FIELD(int, type)
	FIELD(const char *, filename))
STRUCT(AlterOwnerStmt,
	FIELD(int, type)
	FIELD(int, objectType)
	FIELD(void *, relation)
	FIELD(void *, object)
	FIELD(void *, newowner))
STRUCT(ReassignOwnedStmt,
	FIELD(int, type)
	FIELD(List *, roles)
	FIELD(void *, newrole))
STRUCT(RenameStmt,
	FIELD(int, type)
	FIELD(int, renameType)
	FIELD(int, relationType)
	FIELD(void *, relation)
	FIELD(void *, object)
	FIELD(const char *, subname))

CONSTANT(ACL_TARGET_OBJECT, 0)
STRUCT(GrantStmt,
	FIELD(int, type)
	FIELD(bool, is_grant)
	FIELD(int, targtype)
	FIELD(int, objtype)
	FIELD(List *, objects)
	FIELD(List *, privileges)
	FIELD(List *, grantees)
	FIELD(bool, grant_option)
	FIELD(void *, grantor))
STRUCT(AccessPriv,
	FIELD(int, type)
	FIELD(const char *, priv_name))
CONSTANT(ROLESPEC_CSTRING, 0)
CONSTANT(ROLESPEC_PUBLIC, 4)
STRUCT(RoleSpec,
	FIELD(int, type)
	FIELD(int, roletype)
	FIELD(const char *, rolename))
CONSTANT(RVR_MISSING_OK, 1)

STRUCT(CreateExtensionStmt,
	FIELD(int, type)
	FIELD(const char *, extname))
/*
 * To read the extension's name, the shim casts the parse node of every ALTER EXTENSION to CreateExtensionStmt.
 * `extname` must therefore have the same offset in these node types. The node for ALTER EXTENSION … SET SCHEMA has no
 * `extname`. It has `relation` at that offset, which is NULL for an extension.
 */
ASSUME(offsetof(AlterExtensionStmt, extname) == offsetof(CreateExtensionStmt, extname))
ASSUME(offsetof(AlterExtensionContentsStmt, extname) == offsetof(CreateExtensionStmt, extname))
ASSUME(offsetof(AlterObjectSchemaStmt, relation) == offsetof(CreateExtensionStmt, extname))

STRUCT(CreatedbStmt,
	FIELD(int, type)
	FIELD(const char *, dbname)
	FIELD(List *, options))
/* catalog.c casts DROP DATABASE and ALTER DATABASE nodes to CreatedbStmt, so these offsets must agree. */
ASSUME(offsetof(DropdbStmt, dbname) == offsetof(CreatedbStmt, dbname))
ASSUME(offsetof(AlterDatabaseStmt, dbname) == offsetof(CreatedbStmt, dbname))
ASSUME(offsetof(AlterDatabaseStmt, options) == offsetof(CreatedbStmt, options))

STRUCT(NotifyStmt,
	FIELD(int, type)
	FIELD(const char *, conditionname)
	FIELD(const char *, payload))
STRUCT(PrepareStmt,
	FIELD(int, type)
	FIELD(const char *, name))
STRUCT(DeallocateStmt,
	FIELD(int, type)
	FIELD(const char *, name))
CONSTANT(TRANS_STMT_ROLLBACK_TO, 6)
STRUCT(TransactionStmt,
	FIELD(int, type)
	FIELD(int, kind)
	FIELD(List *, options)
	FIELD(const char *, savepoint_name)
	FIELD(const char *, gid)
	FIELD(bool, chain))

/* --- Running statements: nodes/plannodes.h, tcop/, executor/ --- */

OFFSET(PlannedStmt, void *, utilityStmt, BY_MAJOR(112, 120, 120, 144, 160))
OFFSET(PlannedStmt, int, stmt_location, BY_MAJOR(120, 128, 128, 152, 184))
OFFSET(PlannedStmt, int, stmt_len, BY_MAJOR(124, 132, 132, 156, 188))

CONSTANT(PROCESS_UTILITY_TOPLEVEL, 0)
CONSTANT(PROCESS_UTILITY_QUERY, 1)
CONSTANT(PROCESS_UTILITY_QUERY_NONATOMIC, 2)
CONSTANT(PROCESS_UTILITY_SUBCOMMAND, 3)
CONSTANT(LOGSTMT_DDL, 1)
CONSTANT(LOGSTMT_ALL, 3)
CALLBACK(void, ProcessUtility_hook_type, (void *planned, const char *query, bool read_only, int context,
                                          void *parameters, void *environment, void *receiver, void *completion))

CALLBACK(void, post_parse_analyze_hook_type, (void *parser, void *query, void *jumble))
/*
 * The shim declares the planner hook with the five parameters of Postgres 19. Earlier majors have four. That is safe,
 * because the shim only forwards the fifth argument, and those majors ignore it.
 */
BEFORE(19, ASSUME(__builtin_types_compatible_p(planner_hook_type,
                                               PlannedStmt *(*)(Query *, const char *, int, ParamListInfo))))
SINCE(19, CALLBACK(void *, planner_hook_type, (void *query, const char *text, int options, void *parameters,
                                               void *explain)))

CONSTANT(CMD_SELECT, 1)
CONSTANT(CMD_DELETE, 4)
CONSTANT(EXEC_FLAG_EXPLAIN_ONLY, 1)
STRUCT(QueryDesc,
	FIELD(int, operation))
OFFSET(QueryDesc, void *, plannedstmt, 8)
OFFSET(QueryDesc, const char *, sourceText, 16)
CALLBACK(void, ExecutorStart_hook_type, (void *query, int flags))
CALLBACK(void, ExecutorFinish_hook_type, (void *query))

/*
 * The Postgres definitions that shard-guard.c needs to list the tables in a query plan, and to recognize the internal
 * queries that enforce foreign keys.
 */
CONSTANT(RTE_RELATION, 0)
OFFSET(RangeTblEntry, int, rtekind, BY_MAJOR(4, 4, 24, 24, 24))
OFFSET(RangeTblEntry, Oid, relid, BY_MAJOR(8, 8, 28, 28, 28))
OFFSET(RangeTblEntry, int, rellockmode, BY_MAJOR(16, 16, 36, 36, 36))
BEFORE(16, ASSUME(__builtin_types_compatible_p(ExecutorCheckPerms_hook_type, bool (*)(List *, bool))))
SINCE(16, ASSUME(__builtin_types_compatible_p(ExecutorCheckPerms_hook_type, bool (*)(List *, List *, bool))))
VARYING(EXEC_FLAG_SKIP_TRIGGERS, BY_MAJOR(0x10, 0x20, 0x20, 0x20, 0x20))
OFFSET(QueryDesc, void *, dest, 40)
OFFSET(DestReceiver, int, mydest, 32)
CONSTANT(DestSPI, 5)
CONSTANT(SESSION_REPLICATION_ROLE_REPLICA, 1)

/*
 * The Postgres definitions that shard-keys.c needs to read the WHERE conditions of a table scan, and the row that fired
 * a trigger.
 */
CALLBACK(void, set_rel_pathlist_hook_type, (void *root, void *scan, unsigned index, void *entry))
OFFSET(RelOptInfo, List *, baserestrictinfo, BY_MAJOR(280, 288, 296, 296, 320))
STRUCT(RestrictInfo,
	FIELD(int, type)
	FIELD(void *, clause))
/* The fields of these expression nodes start at offset 4, after an Expr header that holds only the node tag. */
OFFSET(OpExpr, Oid, opno, 4)
OFFSET(OpExpr, Oid, inputcollid, 24)
OFFSET(OpExpr, List *, args, 32)
OFFSET(RelabelType, void *, arg, 8)
OFFSET(Var, int16_t, varattno, 8)
CONSTANT(BooleanEqualOperator, 91)
CONSTANT(COERCE_EXPLICIT_CALL, 0)
CONSTANT(BOOLOID, 16)
CONSTANT(OIDOID, 26)
CONSTANT(TRIGGEROID, 2279)
CONSTANT(UUIDOID, 2950)
STRUCT(TriggerData,
	FIELD(int, type)
	FIELD(uint32_t, tg_event)
	FIELD(void *, tg_relation)
	FIELD(void *, tg_trigtuple)
	FIELD(void *, tg_newtuple)
	FIELD(void *, tg_trigger)
	FIELD(void *, tg_trigslot)
	FIELD(void *, tg_newslot)
	FIELD(void *, tg_oldtable)
	FIELD(void *, tg_newtable))
CONSTANT(TRIGGER_EVENT_INSERT, 0)
CONSTANT(TRIGGER_EVENT_ROW, 4)
CONSTANT(TRIGGER_EVENT_BEFORE, 8)
OFFSET(RelationData, void *, rd_att, 64)
OFFSET(RelationData, Oid, rd_id, 72)

/* The entries that session-caches.c needs to find the indexes whose expressions are in the relation cache. */
PRIVATE_NAME(RELATION_TABLE, "Relcache by OID")
UNCHECKED(STRUCT(RelIdCacheEnt,
	FIELD(Oid, reloid)
	FIELD(void *, reldesc)))
OFFSET(RelationData, List *, rd_indexprs, BY_MAJOR(376, 392, 400, 400, 400))
OFFSET(RelationData, List *, rd_indpred, BY_MAJOR(384, 400, 408, 408, 408))

STRUCT(PreparedStatement,
	FIELD(char[64], stmt_name)
	FIELD(void *, plansource)
	FIELD(bool, from_sql))

/* --- Functions and rows: fmgr.h, utils/fmgrtab.h, nodes/execnodes.h, executor/tuptable.h --- */

CALLBACK(Datum, PGFunction, (void *call))
CALLBACK(bool, needs_fmgr_hook_type, (Oid function))
CALLBACK(void, fmgr_hook_type, (int event, void *function, Datum *argument))
CONSTANT(FHET_START, 0)
STRUCT(FmgrInfo,
	FIELD(PGFunction, fn_addr)
	FIELD(Oid, fn_oid))
WHOLE_STRUCT(FmgrBuiltin,
	FIELD(Oid, foid)
	FIELD(short, nargs)
	FIELD(bool, strict)
	FIELD(bool, retset)
	FIELD(const char *, funcName)
	FIELD(PGFunction, func))
WHOLE_STRUCT(NullableDatum,
	FIELD(Datum, value)
	FIELD(bool, isnull))
DERIVED(CALL_ARGUMENTS_OFFSET, 32, offsetof(FunctionCallInfoBaseData, args))
STRUCT(FunctionCallInfoBaseData,
	FIELD(FmgrInfo *, flinfo)
	FIELD(void *, context)
	FIELD(void *, resultinfo))

STRUCT(TupleDescData,
	FIELD(int, natts))
STRUCT(SPITupleTable,
	FIELD(TupleDescData *, tupdesc)
	FIELD(void *, vals))
STRUCT(ReturnSetInfo,
	FIELD(int, type)
	FIELD(void *, econtext)
	FIELD(void *, expectedDesc)
	FIELD(int, allowedModes)
	FIELD(int, returnMode)
	FIELD(int, isDone)
	FIELD(void *, setResult)
	FIELD(const TupleDescData *, setDesc))
STRUCT(TupleTableSlotOps,
	FIELD(size_t, base_slot_size))
STRUCT(TupleTableSlot,
	FIELD(int, type)
	FIELD(uint16_t, tts_flags)
	FIELD(int16_t, tts_nvalid)
	FIELD(const TupleTableSlotOps *, tts_ops)
	FIELD(const TupleDescData *, tts_tupleDescriptor)
	FIELD(Datum *, tts_values)
	FIELD(bool *, tts_isnull))

/*
 * The layout of Postgres' caches of compiled functions (plpgsql.h, utils/funccache.h). The headers declare the types of
 * the hash keys, but not those of the hash entries.
 */
BEFORE(18,
	PRIVATE_NAME(PLPGSQL_FUNCTION_TABLE, "PLpgSQL function hash")
	STRUCT(PLpgSQL_function,
		FIELD(const char *, fn_signature)
		FIELD(Oid, fn_oid)
		FIELD(uint32_t, fn_xmin))
	OFFSET(PLpgSQL_function, void *, fn_hashkey, 32)
	OFFSET(plpgsql_HashEnt, PLpgSQL_function *, function, 4 * (4 + FUNC_MAX_ARGS)))
SINCE(18,
	PRIVATE_NAME(CACHED_FUNCTION_TABLE, "Cached function hash")
	STRUCT(CachedFunction,
		FIELD(void *, fn_hashkey)
		FIELD(uint32_t, fn_xmin))
	OFFSET(CachedFunctionHashEntry, CachedFunction *, function, 4 * (10 + FUNC_MAX_ARGS)))

/* --- Transactions and locks: access/xact.h, utils/resowner.h, storage/lock.h --- */

CONSTANT(XACT_READ_COMMITTED, 1)
CONSTANT(XACT_REPEATABLE_READ, 2)
/* forward.c uses these isolation level values as indexes into an array of names. */
ASSUME(XACT_READ_UNCOMMITTED == 0 && XACT_SERIALIZABLE == 3)

CONSTANT(FirstNormalTransactionId, 3)
STRUCT(SnapshotData,
	FIELD(int, snapshot_type)
	FIELD(uint32_t, xmin)
	FIELD(uint32_t, xmax))
OFFSET(QueryDesc, SnapshotData *, snapshot, 24)

CONSTANT(SYNCHRONOUS_COMMIT_LOCAL_FLUSH, 1)
CONSTANT(SYNCHRONOUS_COMMIT_REMOTE_FLUSH, 3)
CONSTANT(XACT_EVENT_COMMIT, 0)
CONSTANT(XACT_EVENT_ABORT, 2)
CONSTANT(XACT_EVENT_PRE_COMMIT, 5)
CONSTANT(XACT_EVENT_PRE_PREPARE, 7)
/*
 * disk.c relies on these values: it treats every event numbered below XACT_EVENT_PRE_COMMIT as the end of a
 * transaction.
 */
ASSUME(XACT_EVENT_PARALLEL_COMMIT == 1 && XACT_EVENT_PARALLEL_ABORT == 3 && XACT_EVENT_PREPARE == 4)
CONSTANT(SUBXACT_EVENT_COMMIT_SUB, 1)
CONSTANT(SUBXACT_EVENT_ABORT_SUB, 2)
/* smgrGetPendingDeletes returns an array with three OIDs per relation: its tablespace, database and file number. */
BEFORE(16, ASSUME(sizeof(RelFileNode) == 12 && offsetof(RelFileNode, dbNode) == 4 &&
                  offsetof(RelFileNode, relNode) == 8))
SINCE(16, WHOLE_STRUCT(RelFileLocator,
	FIELD(Oid, spcOid)
	FIELD(Oid, dbOid)
	FIELD(Oid, relNumber)))
CALLBACK(void, XactCallback, (int event, void *argument))
CALLBACK(void, SubXactCallback, (int event, uint32_t id, uint32_t parent, void *argument))

/*
 * The ResourceReleasePhase in which callbacks run after the transaction has sent its cache invalidations. The value 2
 * is RESOURCE_RELEASE_AFTER_LOCKS before Postgres 17, and RESOURCE_RELEASE_LOCKS from 17 on.
 */
DERIVED(AFTER_INVALIDATIONS, 2, server_major() < 17 ? RESOURCE_RELEASE_AFTER_LOCKS : RESOURCE_RELEASE_LOCKS)
CALLBACK(void, ResourceReleaseCallback, (int phase, bool is_commit, bool is_top_level, void *argument))
CONSTANT(USER_LOCKMETHOD, 2)
CONSTANT(NoLock, 0)
CONSTANT(AccessShareLock, 1)
CONSTANT(RowExclusiveLock, 3)
CONSTANT(ShareLock, 5)
CONSTANT(ExclusiveLock, 7)
CONSTANT(AccessExclusiveLock, 8)
/* agent/recording/lock-spans.ts relies on the numbers of these two lock modes too. */
ASSUME(ShareRowExclusiveLock == 6)
CONSTANT(LOCKTAG_RELATION, 0)
WHOLE_STRUCT(LOCKTAG,
	FIELD(uint32_t, locktag_field1)
	FIELD(uint32_t, locktag_field2)
	FIELD(uint32_t, locktag_field3)
	FIELD(uint16_t, locktag_field4)
	FIELD(uint8_t, locktag_type)
	FIELD(uint8_t, locktag_lockmethodid))
WHOLE_STRUCT(LOCALLOCKTAG,
	FIELD(LOCKTAG, lock)
	FIELD(int, mode))

/* --- Index builds: access/amapi.h --- */

CONSTANT(INDEX_AM_HANDLEROID, 325)
CALLBACK(void *, ambuild_function, (void *table, void *index, void *description))
OFFSET(IndexAmRoutine, ambuild_function, ambuild, BY_MAJOR(32, 32, 32, 40, 40))

/* --- Locks across shards: access/tableam.h, nodes/lockoptions.h --- */

CONSTANT(ERRCODE_T_R_DEADLOCK_DETECTED, SQLSTATE('4', '0', 'P', '0', '1'))
CONSTANT(ERRCODE_LOCK_NOT_AVAILABLE, SQLSTATE('5', '5', 'P', '0', '3'))
CONSTANT(F_RECORD_OUT, 2291)
CONSTANT(GUC_ACTION_SAVE, 2)
CONSTANT(RowShareLock, 2)
CONSTANT(LockTupleShare, 1)
CONSTANT(LockTupleExclusive, 3)
CONSTANT(LockWaitBlock, 0)
CONSTANT(LockWaitError, 2)
/* sharding/database/locks.sql relies on these numbers too. */
ASSUME(LockTupleNoKeyExclusive == 2 && LockWaitSkip == 1)
CONSTANT(TM_Ok, 0)
CONSTANT(TM_WouldBlock, 6)
OFFSET(TableAmRoutine, void *, tuple_fetch_row_version, 120)
OFFSET(TableAmRoutine, void *, tuple_lock, 208)
ASSUME(__builtin_types_compatible_p(__typeof__(((TableAmRoutine *)0)->tuple_fetch_row_version),
	bool (*)(Relation, ItemPointer, Snapshot, TupleTableSlot *)))
ASSUME(__builtin_types_compatible_p(__typeof__(((TableAmRoutine *)0)->tuple_lock),
	TM_Result (*)(Relation, ItemPointer, Snapshot, TupleTableSlot *, CommandId, LockTupleMode, LockWaitPolicy, uint8,
	              TM_FailureData *)))
STRUCT(RangeVar,
	FIELD(int, type)
	FIELD(const char *, catalogname)
	FIELD(const char *, schemaname)
	FIELD(const char *, relname)
	FIELD(bool, inh))
STRUCT(LockStmt,
	FIELD(int, type)
	FIELD(List *, relations)
	FIELD(int, mode)
	FIELD(bool, nowait))

/* --- Memory contexts and hash tables: nodes/memnodes.h, utils/hsearch.h --- */

WHOLE_STRUCT(MemoryContextData,
	FIELD(int, type)
	FIELD(bool, isReset)
	FIELD(bool, allowInCritSection)
	FIELD(size_t, mem_allocated)
	FIELD(const void *, methods)
	FIELD(MemoryContextData *, parent)
	FIELD(MemoryContextData *, firstchild)
	FIELD(MemoryContextData *, prevchild)
	FIELD(MemoryContextData *, nextchild)
	FIELD(const char *, name)
	FIELD(const char *, ident)
	FIELD(void *, reset_cbs))
/* utils/mmgr/aset.c defines these two. */
UNCHECKED(STRUCT(AllocBlockData,
	FIELD(void *, aset)
	FIELD(AllocBlockData *, prev)
	FIELD(AllocBlockData *, next)
	FIELD(char *, freeptr)))
UNCHECKED(STRUCT(AllocSetContext,
	FIELD(MemoryContextData, header)
	FIELD(AllocBlockData *, blocks)))

CONSTANT(HASH_FIND, 0)
CONSTANT(HASH_ENTER, 1)
CONSTANT(HASH_REMOVE, 2)
CONSTANT(HASH_ELEM, 0x08)
CONSTANT(HASH_BLOBS, 0x20)
CALLBACK(uint32_t, HashValueFunc, (const void *key, size_t size))
STORAGE(HASH_SEQ_STATUS, 64)
STORAGE(HASHCTL, 96)
OFFSET(HASHCTL, size_t, keysize, BY_MAJOR(32, 32, 32, 32, 8))
OFFSET(HASHCTL, size_t, entrysize, BY_MAJOR(40, 40, 40, 40, 16))
WHOLE_STRUCT(HASHELEMENT,
	FIELD(HASHELEMENT *, link)
	FIELD(uint32_t, hashvalue))
/* utils/hash/dynahash.c defines these. lookup-table.c checks them against a table with known contents. */
UNCHECKED(CONSTANT(HASH_SEGSIZE, 256) CONSTANT(NUM_FREELISTS, 32))
UNCHECKED(WHOLE_STRUCT(FreeListData,
	FIELD(int, mutex)
	FIELD(int64_t, nentries)
	FIELD(HASHELEMENT *, freeList)))
UNCHECKED(STRUCT(HASHHDR,
	FIELD(FreeListData[NUM_FREELISTS], freeList)
	FIELD(int64_t, dsize)
	FIELD(int64_t, nsegs)
	FIELD(uint32_t, max_bucket)
	FIELD(uint32_t, high_mask)
	FIELD(uint32_t, low_mask)
	FIELD(size_t, keysize)
	FIELD(size_t, entrysize)
	FIELD(int64_t, num_partitions)))
UNCHECKED(STRUCT(HTAB,
	FIELD(HASHHDR *, hctl)
	FIELD(HASHELEMENT ***, dir)
	FIELD(HashValueFunc, hash)))

/*
 * The name that Postgres gives to every hash table's memory context, and the names of its internal hash tables that
 * session.c looks up.
 */
PRIVATE_NAME(HASH_TABLE_CONTEXT, "dynahash")
PRIVATE_NAME(LOCK_TABLE, "LOCALLOCK hash")
PRIVATE_NAME(PORTAL_TABLE, "Portal hash")
PRIVATE_NAME(STATEMENT_TABLE, "Prepared Queries")
PRIVATE_NAME(SEQUENCE_TABLE, "Sequence values")
SINCE(16, PRIVATE_NAME(SETTING_TABLE, "GUC hash table"))

/* SeqTableData cannot be checked against a header, because Postgres defines it in commands/sequence.c. */
UNCHECKED(WHOLE_STRUCT(SeqTableData,
	FIELD(Oid, relid)
	FIELD(Oid, filenumber)
	FIELD(uint32_t, lxid)
	FIELD(bool, last_valid)
	FIELD(int64_t, last)
	FIELD(int64_t, cached)
	FIELD(int64_t, increment)))

/* --- Settings: utils/guc.h, utils/guc_tables.h --- */

CONSTANT(PGC_BOOL, 0)
CONSTANT(PGC_INT, 1)
CONSTANT(PGC_REAL, 2)
CONSTANT(PGC_STRING, 3)
CONSTANT(PGC_INTERNAL, 0)
CONSTANT(PGC_POSTMASTER, 1)
CONSTANT(PGC_SUSET, 5)
/* session-settings.c relies on this order: a session can change a setting if its context is PGC_SUSET or higher. */
CONSTANT(PGC_USERSET, 6)
ASSUME(PGC_BACKEND == 4)
CONSTANT(PGC_S_DEFAULT, 0)
CONSTANT(PGC_S_OVERRIDE, 10)
CONSTANT(PGC_S_SESSION, 13)
CONSTANT(GUC_ACTION_SET, 0)
CONSTANT(GUC_ACTION_LOCAL, 1)
CONSTANT(GUC_NO_SHOW_ALL, 4)
VARYING(GUC_CUSTOM_PLACEHOLDER, BY_MAJOR(0x80, 0x200, 0x200, 0x200, 0x200))
VARYING(GUC_SUPERUSER_ONLY, BY_MAJOR(0x100, 0x400, 0x400, 0x400, 0x400))
CALLBACK(bool, GucBoolCheckHook, (bool *value, void **extra, int source))
CALLBACK(bool, GucRealCheckHook, (double *value, void **extra, int source))

CONSTANT(GUC_SAVE, 0)
CONSTANT(GUC_SET, 1)
CONSTANT(GUC_SET_LOCAL, 3)
STRUCT(GucStack,
	FIELD(void *, prev)
	FIELD(int, nest_level)
	FIELD(int, state)
	FIELD(int, source))
DERIVED(STACK_PRIOR_OFFSET, 40, offsetof(GucStack, prior.val))
DERIVED(STACK_MASKED_OFFSET, 56, offsetof(GucStack, masked.val))
STRUCT(config_generic,
	FIELD(const char *, name)
	FIELD(int, context)
	FIELD(int, group)
	FIELD(const char *, short_desc)
	FIELD(const char *, long_desc)
	FIELD(int, flags)
	FIELD(int, vartype)
	FIELD(int, status)
	FIELD(int, source)
	FIELD(int, reset_source)
	FIELD(int, scontext)
	FIELD(int, reset_scontext)
	FIELD(Oid, srole)
	FIELD(Oid, reset_srole)
	FIELD(void *, stack))
/* The field that links a setting into Postgres' list of settings with a non-default source. */
SINCE(16, OFFSET(config_generic, dlist_node, nondef_link, BY_MAJOR(0, 88, 88, 88, 96)))
/* The offsets of config_bool and config_real fields are relative to the start of the setting's config_generic. */
OFFSET(config_bool, GucBoolCheckHook, check_hook, BY_MAJOR(128, 160, 160, 160, 168))
OFFSET(config_real, double *, variable, BY_MAJOR(112, 144, 144, 144, 152))
OFFSET(config_real, GucRealCheckHook, check_hook, BY_MAJOR(144, 176, 176, 176, 184))

/* GUCHashEntry (Postgres 16 and later) cannot be checked against a header, because utils/misc/guc.c defines it. */
UNCHECKED(STRUCT(GUCHashEntry,
	FIELD(const char *, gucname)
	FIELD(config_generic *, gucvar)))

/* --- Processes and connections: miscadmin.h, storage/ipc.h, libpq/ --- */

/* The strings that GetBackendTypeDesc returns for these process types. */
PRIVATE_NAME(BACKGROUND_WORKER, "background worker")
PRIVATE_NAME(CHECKPOINTER, "checkpointer")
PRIVATE_NAME(WAL_RECEIVER, "walreceiver")
PRIVATE_NAME(AUTOVACUUM_WORKER, "autovacuum worker")
CONSTANT(STATEMENT_TIMEOUT, 3)
CONSTANT(IDLE_IN_TRANSACTION_SESSION_TIMEOUT, 7)
VARYING(IDLE_SESSION_TIMEOUT, BY_MAJOR(8, 8, 9, 9, 9))
CALLBACK(void, shmem_startup_hook_type, (void))
CALLBACK(void, pg_on_exit_callback, (int code, Datum argument))
/*
 * Postgres' upper limit on backends. It sizes the file in which each backend of a shard records the shard key buckets
 * that its transaction uses (shard.c).
 */
CONSTANT(MAX_BACKENDS, (1 << 18) - 1)
CONSTANT(POSTMASTER_FD_WATCH, 0)

CONSTANT(MAX_STARTUP_PACKET_LENGTH, 10000)
CONSTANT(CANCEL_REQUEST_CODE, 1234 << 16 | 5678)
SINCE(18, CONSTANT(MAX_CANCEL_KEY_LENGTH, 32))
STRUCT(Port,
	FIELD(int, sock))
OFFSET(Port, char *, user_name, BY_MAJOR(336, 336, 328, 392, 392))
SINCE(19, OFFSET(Port, char *, cmdline_options, 400))
CONSTANT(AUTH_REQ_PASSWORD, 3)
CALLBACK(void, ClientAuthentication_hook_type, (void *port, int status))
WHOLE_STRUCT(PQcommMethods,
	FIELD(void *, comm_reset)
	METHOD(int, flush, (void))
	FIELD(void *, flush_if_writable)
	FIELD(void *, is_send_pending)
	METHOD(int, putmessage, (char type, const char *body, size_t length))
	FIELD(void *, putmessage_noblock))

/* --- WAL and replication: access/xlog_internal.h, replication/ --- */

CONSTANT(XLOG_BLCKSZ, 8192)
CONSTANT(DEFAULT_XLOG_SEG_SIZE, 16 << 20)
CONSTANT(SizeOfXLogShortPHD, 24)
CONSTANT(SizeOfXLogLongPHD, 40)
CONSTANT(RM_XACT_ID, 1)
CONSTANT(RM_LOGICALMSG_ID, 21)
CONSTANT(XLOG_LOGICAL_MESSAGE, 0)
/*
 * Marks a WAL record as unimportant: the record alone then triggers neither a checkpoint nor a snapshot of the running
 * transactions. decoding.c sets this flag on the record that it writes.
 */
CONSTANT(XLOG_MARK_UNIMPORTANT, 2)
WHOLE_STRUCT(RmgrData,
	FIELD(const char *, rm_name)
	METHOD(void, rm_redo, (void *record))
	FIELD(void *, rm_desc)
	FIELD(void *, rm_identify)
	FIELD(void *, rm_startup)
	FIELD(void *, rm_cleanup)
	FIELD(void *, rm_mask)
	FIELD(void *, rm_decode))
WHOLE_STRUCT(xl_logical_message,
	FIELD(Oid, dbId)
	FIELD(bool, transactional)
	FIELD(size_t, prefix_size)
	FIELD(size_t, message_size))

/*
 * `WalSndCtlData.lsn` holds the LSN that the synchronous standby has confirmed, indexed by wait mode (write, flush,
 * apply).
 */
CONSTANT(SYNC_REP_WAIT_FLUSH, 1)
OFFSET(WalSndCtlData, volatile uint64_t[3], lsn, 48)

/*
 * Offsets in a replication slot's state file. Postgres' headers do not declare its struct, ReplicationSlotOnDisk, but
 * they do declare the type of its `slotdata` field.
 */
DERIVED(SLOT_DATABASE_OFFSET, 80, offsetof(ReplicationSlotOnDisk, slotdata.database))
DERIVED(SLOT_PERSISTENCY_OFFSET, 84, offsetof(ReplicationSlotOnDisk, slotdata.persistency))
DERIVED(SLOT_BYTES_LEAST, 104, offsetof(ReplicationSlotOnDisk, slotdata.restart_lsn) + sizeof(XLogRecPtr))
CONSTANT(RS_PERSISTENT, 0)
/*
 * The state of a replication slot that is still being created. It changes to RS_PERSISTENT when the creation completes.
 */
CONSTANT(RS_EPHEMERAL, 1)
SINCE(19, STRUCT(ReplOriginXactState,
	FIELD(uint16_t, origin)))

/* --- The WAL that a process has written: executor/instrument.h --- */

STRUCT(WalUsage,
	FIELD(int64_t, wal_records)
	FIELD(int64_t, wal_fpi)
	FIELD(uint64_t, wal_bytes))

/* --- Shared buffers and files: storage/buf_internals.h, common/relpath.h, access/slru.h --- */

/* Strata's own formats (format.h) hard-code this block size and these fork numbers. */
ASSUME(BLCKSZ == 8192 && MAIN_FORKNUM == 0 && FSM_FORKNUM == 1 && VISIBILITYMAP_FORKNUM == 2 && INIT_FORKNUM == 3)
CONSTANT(SLRU_PAGES_PER_SEGMENT, 32)

/*
 * The shim assumes that a shared buffer's header begins with five u32: the tablespace, database, relation, fork and
 * block.
 */
ASSUME(offsetof(BufferDesc, tag) == 0 && offsetof(BufferTag, forkNum) == 12 && offsetof(BufferTag, blockNum) == 16)
BEFORE(16, ASSUME(offsetof(BufferTag, rnode.dbNode) == 4 && offsetof(BufferTag, rnode.relNode) == 8))
SINCE(16, ASSUME(offsetof(BufferTag, dbOid) == 4 && offsetof(BufferTag, relNumber) == 8))
DERIVED(BUFFER_HEADER_BYTES, 64, sizeof(BufferDescPadded))
/*
 * The offset of the state word in a shared buffer's header. The shim reads it as a u32, which from Postgres 19 on is
 * the low half of a u64.
 */
DERIVED(BUFFER_STATE_OFFSET, 24, offsetof(BufferDesc, state))
OFFSET(BufferDesc, int, buf_id, 20)
BEFORE(19,
	OFFSET(BufferDesc, int, freeNext, 32)
	CONSTANT(FREENEXT_NOT_IN_LIST, -2))
DERIVED(BUFFER_TAG_BYTES, 20, sizeof(BufferTag))
DERIVED(BUFFER_LOOKUP_BYTES, 24, sizeof(BufferTag) + sizeof(int))
DERIVED(BUFFER_CONDITION_BYTES, 16, sizeof(ConditionVariableMinimallyPadded))
DERIVED(CHECKPOINT_ITEM_BYTES, 20, sizeof(CkptSortItem))
PRIVATE_NAME(BUFFER_LOOKUP_TABLE, "Shared Buffer Lookup Table")
CONSTANT(BUF_REFCOUNT_ONE, 1)
CONSTANT(BUF_USAGECOUNT_SHIFT, 18)
CONSTANT(BUF_USAGECOUNT_MASK, 15 << 18)
CONSTANT(BM_LOCKED, 1 << 22)
CONSTANT(BM_DIRTY, 1 << 23)
CONSTANT(BM_TAG_VALID, 1 << 25)
CONSTANT(DELAY_CHKPT_START, 1)
CONSTANT(DELAY_CHKPT_COMPLETE, 2)

/* --- The locks of the buffers' lookup table: storage/lwlock.h --- */

OFFSET(LWLock, uint16_t, tranche, 0)
CONSTANT(LWLOCK_PADDED_SIZE, 128)
CONSTANT(LW_EXCLUSIVE, 0)
CONSTANT(PG_WAIT_LWLOCK, 0x01000000)
CONSTANT(NUM_BUFFER_PARTITIONS, 128)
PRIVATE_NAME(BUFFER_MAPPING_LOCKS, "BufferMapping")

/* --- Pages, for hints.c: bufpage.h, htup_details.h, nbtree.h, hash.h, gist.h --- */

/* page_lsn() in pages/pages.h assumes that the LSN is at the start of the page. */
ASSUME(offsetof(PageHeaderData, pd_lsn) == 0)
DERIVED(PD_CHECKSUM, 8, offsetof(PageHeaderData, pd_checksum))
DERIVED(PD_FLAGS, 10, offsetof(PageHeaderData, pd_flags))
DERIVED(PD_LOWER, 12, offsetof(PageHeaderData, pd_lower))
DERIVED(PD_UPPER, 14, offsetof(PageHeaderData, pd_upper))
DERIVED(PD_SPECIAL, 16, offsetof(PageHeaderData, pd_special))
DERIVED(PD_VERSION, 18, offsetof(PageHeaderData, pd_pagesize_version))
DERIVED(PD_PRUNE_XID, 20, offsetof(PageHeaderData, pd_prune_xid))
DERIVED(PAGE_HEADER_BYTES, 24, SizeOfPageHeaderData)
DERIVED(PAGE_VERSION, 8192 | 4, BLCKSZ | PG_PAGE_LAYOUT_VERSION)
CONSTANT(PD_PAGE_FULL, 0x0002)
CONSTANT(PD_ALL_VISIBLE, 0x0004)
ASSUME(sizeof(ItemIdData) == 4)
CONSTANT(LP_NORMAL, 1)
CONSTANT(LP_DEAD, 3)

DERIVED(T_XMIN, 0, offsetof(HeapTupleHeaderData, t_choice.t_heap.t_xmin))
DERIVED(T_XMAX, 4, offsetof(HeapTupleHeaderData, t_choice.t_heap.t_xmax))
DERIVED(T_CTID, 12, offsetof(HeapTupleHeaderData, t_ctid))
DERIVED(T_INFOMASK, 20, offsetof(HeapTupleHeaderData, t_infomask))
DERIVED(TUPLE_HEADER_BYTES, 23, SizeofHeapTupleHeader)
DERIVED(XMIN_HINTS, 0x0300, HEAP_XMIN_COMMITTED | HEAP_XMIN_INVALID)
DERIVED(XMAX_HINTS, 0x0c00, HEAP_XMAX_COMMITTED | HEAP_XMAX_INVALID)
CONSTANT(HEAP_XMAX_IS_MULTI, 0x1000)

/*
 * B-tree, hash and GiST pages all have a 16-byte special space, which ends with 2 bytes of flags and a 2-byte page ID.
 */
DERIVED(INDEX_SPECIAL, 8192 - 16, BLCKSZ - sizeof(BTPageOpaqueData))
DERIVED(INDEX_FLAGS, 8192 - 4, BLCKSZ - 16 + offsetof(BTPageOpaqueData, btpo_flags))
DERIVED(INDEX_PAGE_ID, 8192 - 2, BLCKSZ - 16 + offsetof(BTPageOpaqueData, btpo_cycleid))
ASSUME(sizeof(HashPageOpaqueData) == 16 && sizeof(GISTPageOpaqueData) == 16)
ASSUME(offsetof(HashPageOpaqueData, hasho_flag) == 12 && offsetof(HashPageOpaqueData, hasho_page_id) == 14)
ASSUME(offsetof(GISTPageOpaqueData, flags) == 12 && offsetof(GISTPageOpaqueData, gist_page_id) == 14)
CONSTANT(MAX_BT_CYCLE_ID, 0xff7f)
CONSTANT(BTP_LEAF, 0x01)
CONSTANT(BTP_DELETED, 0x04)
CONSTANT(BTP_META, 0x08)
CONSTANT(BTP_HAS_GARBAGE, 0x40)
CONSTANT(HASHO_PAGE_ID, 0xff80)
CONSTANT(LH_OVERFLOW_PAGE, 0x01)
CONSTANT(LH_BUCKET_PAGE, 0x02)
CONSTANT(LH_PAGE_HAS_DEAD_TUPLES, 0x80)
CONSTANT(GIST_PAGE_ID, 0xff81)
CONSTANT(F_LEAF, 0x01)
CONSTANT(F_DELETED, 0x02)
CONSTANT(F_HAS_GARBAGE, 0x10)

/*
 * The functions, variables and hooks of Postgres that the shim uses. This file is a table like layouts.h, with three
 * more kinds of entries:
 *
 *   FUNCTION(result, name, parameters)
 *   VARIABLE(type, name)
 *   ARRAY(element type, name)
 *
 * All symbols are weak. The address of a symbol is NULL in other programs, and in a major that does not have it.
 * probe.c stops a server that lacks a symbol of its major.
 */

/* --- Errors and interrupts --- */

FUNCTION(bool, errstart, (int level, const char *domain))
FUNCTION(int, errcode, (int code))
FUNCTION(int, errmsg, (const char *format, ...))
FUNCTION(int, errhint, (const char *format, ...))
FUNCTION(void, errfinish, (const char *file, int line, const char *function))
FUNCTION(int, geterrcode, (void))
FUNCTION(ErrorData *, CopyErrorData, (void))
FUNCTION(void, FreeErrorData, (ErrorData *error))
FUNCTION(void, FlushErrorState, (void))
VARIABLE(ErrorContextCallback *, error_context_stack)
VARIABLE(sigjmp_buf *, PG_exception_stack)
VARIABLE(emit_log_hook_type, emit_log_hook)
/* Holds the value of the Postgres setting exit_on_error. */
VARIABLE(bool, ExitOnAnyError)

FUNCTION(void, ProcessInterrupts, (void))
VARIABLE(volatile sig_atomic_t, InterruptPending)
VARIABLE(volatile sig_atomic_t, QueryCancelPending)
VARIABLE(volatile sig_atomic_t, ProcDiePending)
VARIABLE(volatile sig_atomic_t, CheckClientConnectionPending)
SINCE(17, VARIABLE(volatile sig_atomic_t, TransactionTimeoutPending))
VARIABLE(volatile uint32_t, InterruptHoldoffCount)
VARIABLE(volatile uint32_t, QueryCancelHoldoffCount)
VARIABLE(volatile uint32_t, CritSectionCount)

FUNCTION(bool, get_timeout_active, (int timeout))
FUNCTION(void, enable_timeout_after, (int timeout, int delay_ms))
FUNCTION(void, disable_timeout, (int timeout, bool keeps_indicator))
VARIABLE(volatile sig_atomic_t, IdleSessionTimeoutPending)
VARIABLE(volatile sig_atomic_t, IdleInTransactionSessionTimeoutPending)

/* --- Memory, hash tables and text --- */

VARIABLE(MemoryContextData *, CurrentMemoryContext)
VARIABLE(MemoryContextData *, TopMemoryContext)
VARIABLE(MemoryContextData *, ErrorContext)
VARIABLE(MemoryContextData *, MessageContext)
FUNCTION(void *, palloc, (size_t size))
FUNCTION(void *, palloc0, (size_t size))
FUNCTION(void, pfree, (void *pointer))
FUNCTION(char *, MemoryContextStrdup, (MemoryContextData *context, const char *text))

FUNCTION(uint32_t, hash_bytes, (const unsigned char *bytes, int length))
FUNCTION(void *, hash_create, (const char *name, long size, const HASHCTL *options, int flags))
FUNCTION(void, hash_destroy, (void *table))
FUNCTION(void *, hash_search, (void *table, const void *key, int action, bool *found))
FUNCTION(long, hash_get_num_entries, (void *table))
FUNCTION(void, hash_seq_init, (HASH_SEQ_STATUS *scan, void *table))
FUNCTION(void *, hash_seq_search, (HASH_SEQ_STATUS *scan))
FUNCTION(uint32_t, tag_hash, (const void *key, size_t size))

FUNCTION(char *, psprintf, (const char *format, ...))
FUNCTION(int, pg_mbcliplen, (const char *text, int length, int limit))
FUNCTION(char *, pg_server_to_client, (const char *text, int length))
FUNCTION(char *, pg_client_to_server, (const char *text, int length))
FUNCTION(char *, text_to_cstring, (const void *text))
FUNCTION(void *, cstring_to_text, (const char *text))
FUNCTION(bool, pg_md5_hash, (const void *bytes, size_t length, char *digits, const char **problem))
FUNCTION(void, pg_prng_fseed, (pg_prng_state *state, double seed))
FUNCTION(bool, pg_strong_random, (void *to, size_t length))

/* --- Users and privileges --- */

FUNCTION(Oid, GetUserId, (void))
FUNCTION(Oid, GetOuterUserId, (void))
FUNCTION(Oid, GetSessionUserId, (void))
FUNCTION(void, GetUserIdAndSecContext, (Oid *user, int *context))
FUNCTION(void, SetUserIdAndSecContext, (Oid user, int context))
/* The minor releases of November 2024 added this function. From Postgres 17 on, it ignores the second argument. */
UNCHECKED(FUNCTION(void, SetAuthenticatedUserId, (Oid role, bool is_superuser)))
FUNCTION(void, ExecuteGrantStmt, (GrantStmt *statement))
FUNCTION(bool, superuser, (void))
FUNCTION(bool, superuser_arg, (Oid role))
FUNCTION(bool, has_privs_of_role, (Oid member, Oid role))
FUNCTION(void, changeDependencyOnOwner, (Oid catalog, Oid object, Oid owner))
VARIABLE(object_access_hook_type, object_access_hook)
BEFORE(16,
	FUNCTION(bool, pg_event_trigger_ownercheck, (Oid object, Oid role))
	FUNCTION(bool, pg_publication_ownercheck, (Oid object, Oid role))
	FUNCTION(int, pg_database_aclcheck, (Oid database, Oid role, uint32_t right))
	FUNCTION(int, pg_proc_aclcheck, (Oid function, Oid role, uint32_t right)))
/* In Postgres 15, the last parameter of pg_class_aclcheck has 32 bits, and is passed in the same register. */
SINCE(16,
	FUNCTION(int, pg_class_aclcheck, (Oid relation, Oid role, uint64_t right))
	FUNCTION(bool, object_ownercheck, (Oid catalog, Oid object, Oid role))
	FUNCTION(int, object_aclcheck, (Oid catalog, Oid object, Oid role, uint64_t right)))

/* --- Catalogs --- */

VARIABLE(Oid, MyDatabaseId)
FUNCTION(char *, get_database_name, (Oid database))
FUNCTION(Oid, get_database_oid, (const char *name, bool missing_ok))
FUNCTION(Oid, get_event_trigger_oid, (const char *name, bool missing_ok))
FUNCTION(Oid, get_extension_oid, (const char *name, bool missing_ok))
FUNCTION(char *, get_extension_name, (Oid extension))
FUNCTION(Oid, get_foreign_data_wrapper_oid, (const char *name, bool missing_ok))
FUNCTION(Oid, LookupFuncWithArgs, (int type, void *name, bool missing_ok))
FUNCTION(char *, format_procedure_qualified, (Oid function))
FUNCTION(void *, table_open, (Oid relation, int lock_mode))
FUNCTION(void, table_close, (void *relation, int lock_mode))
FUNCTION(void *, get_catalog_object_by_oid, (void *catalog, int16_t oid_column, Oid object))
FUNCTION(Oid, get_namespace_oid, (const char *name, bool missing_ok))
FUNCTION(Oid, get_publication_oid, (const char *name, bool missing_ok))
FUNCTION(Oid, get_relname_relid, (const char *name, Oid schema))
FUNCTION(Oid, get_role_oid, (const char *name, bool missing_ok))
FUNCTION(Oid, get_rolespec_oid, (const void *role, bool missing_ok))
FUNCTION(char *, get_attname, (Oid relation, int16_t number, bool missing_ok))
FUNCTION(bool, get_collation_isdeterministic, (Oid collation))
FUNCTION(char *, get_opname, (Oid operator))
FUNCTION(void, getTypeOutputInfo, (Oid type, Oid *function, bool *is_varlena))
FUNCTION(Oid, get_func_namespace, (Oid function))
FUNCTION(bool, get_func_retset, (Oid function))
FUNCTION(char *, get_func_name, (Oid function))
FUNCTION(Oid, get_func_rettype, (Oid function))
FUNCTION(char, func_volatile, (Oid function))
FUNCTION(char *, get_namespace_name, (Oid schema))
FUNCTION(char *, get_rel_name, (Oid relation))
FUNCTION(Oid, get_rel_namespace, (Oid relation))
FUNCTION(char, get_rel_relkind, (Oid relation))
FUNCTION(List *, sequence_options, (Oid sequence))
FUNCTION(Oid, IndexGetRelation, (Oid index, bool missing_ok))
FUNCTION(char *, quote_qualified_identifier, (const char *schema, const char *name))
FUNCTION(Oid, get_trigger_oid, (Oid relation, const char *name, bool missing_ok))
FUNCTION(Oid, getExtensionOfObject, (Oid catalog, Oid object))
FUNCTION(List *, find_all_inheritors, (Oid parent, int lock_mode, void *parent_counts))
FUNCTION(void, CacheRegisterRelcacheCallback, (void *callback, Datum argument))
FUNCTION(int, fetch_search_path_array, (Oid *schemas, int count))
FUNCTION(void, CallSyscacheCallbacks, (int cache, uint32_t hash))
FUNCTION(void, RelationCacheInvalidateEntry, (Oid relation))
VARIABLE(bool, creating_extension)
VARIABLE(Oid, binary_upgrade_next_heap_pg_class_oid)
/*
 * Only some Postgres releases have this variable, so it cannot be checked against a header. upgrade.c tests that its
 * address is not NULL before using it.
 */
UNCHECKED(VARIABLE(void *, binary_upgrade_next_attribute_versions))

/* --- Statements --- */

FUNCTION(List *, pg_parse_query, (const char *query))
FUNCTION(void *, make_parsestate, (void *parent))
FUNCTION(void *, transformTopLevelStmt, (void *state, RawStmt *statement))
FUNCTION(List *, pg_plan_queries, (List *queries, const char *query, int options, void *parameters))
FUNCTION(char *, defGetString, (DefElem *option))
FUNCTION(int, pg_strcasecmp, (const char *a, const char *b))
/* A command tag has a different number in each major, so the shim looks it up by name. */
FUNCTION(int, CreateCommandTag, (void *statement))
FUNCTION(int, GetCommandTagEnum, (const char *name))
FUNCTION(const char *, GetCommandTagName, (int tag))
FUNCTION(bool, CommandIsReadOnly, (void *planned))
FUNCTION(int, GetCommandLogLevel, (void *statement))
VARIABLE(const char *, debug_query_string)

VARIABLE(ProcessUtility_hook_type, ProcessUtility_hook)
FUNCTION(void, standard_ProcessUtility, (void *planned, const char *query, bool read_only, int context,
                                         void *parameters, void *environment, void *receiver, void *completion))
VARIABLE(post_parse_analyze_hook_type, post_parse_analyze_hook)
VARIABLE(planner_hook_type, planner_hook)
BEFORE(19, ASSUME(__builtin_types_compatible_p(__typeof__(&standard_planner), planner_hook_type)))
SINCE(19,
	FUNCTION(void *, standard_planner, (void *query, const char *text, int options, void *parameters, void *explain)))
VARIABLE(ExecutorStart_hook_type, ExecutorStart_hook)
FUNCTION(void, standard_ExecutorStart, (void *query, int flags))
VARIABLE(void *, ExecutorRun_hook)
BEFORE(18, ASSUME(__builtin_types_compatible_p(__typeof__(&standard_ExecutorRun),
                                               void (*)(QueryDesc *, ScanDirection, uint64, bool))))
SINCE(18, FUNCTION(void, standard_ExecutorRun, (void *query, int direction, uint64_t count)))
VARIABLE(ExecutorFinish_hook_type, ExecutorFinish_hook)
FUNCTION(void, standard_ExecutorFinish, (void *query))
/* Declared as `void *`, because the hook's parameters depend on the Postgres major (see layouts.h). */
VARIABLE(void *, ExecutorCheckPerms_hook)
VARIABLE(int, SessionReplicationRole)

VARIABLE(set_rel_pathlist_hook_type, set_rel_pathlist_hook)
FUNCTION(void *, copyObjectImpl, (const void *node))
FUNCTION(char *, nodeToString, (const void *node))
FUNCTION(List *, lappend, (List *list, void *item))
FUNCTION(void *, bms_make_singleton, (int member))
FUNCTION(void *, makeBoolConst, (bool value, bool is_null))
FUNCTION(void *, makeConst, (Oid type, int32_t modifier, Oid collation, int length, Datum value, bool is_null,
                             bool is_by_value))
FUNCTION(void *, makeFuncExpr, (Oid function, Oid type, List *arguments, Oid collation, Oid input_collation, int form))
FUNCTION(bool, contain_var_clause, (void *node))
FUNCTION(bool, contain_volatile_functions, (void *node))
FUNCTION(void, check_index_predicates, (void *root, void *scan))
/*
 * In Postgres 15, process_implied_equality has two more parameters than in later majors. On 15, the shim therefore
 * casts the function to this type before calling it.
 */
BEFORE(16, ASSUME(__builtin_types_compatible_p(__typeof__(&process_implied_equality),
	RestrictInfo *(*)(PlannerInfo *, Oid, Oid, Expr *, Expr *, Relids, Relids, Index, bool, bool))))
SINCE(16,
	FUNCTION(void *, process_implied_equality, (void *root, Oid operator, Oid collation, void *left, void *right,
	                                            void *scope, unsigned security_level, bool is_constant)))

FUNCTION(char *, SPI_getvalue, (void *row, TupleDescData *columns, int number))
FUNCTION(Oid, SPI_gettypeid, (TupleDescData *columns, int number))
FUNCTION(int, SPI_connect, (void))
FUNCTION(int, SPI_execute, (const char *query, bool read_only, long count))
FUNCTION(int, SPI_finish, (void))
VARIABLE(uint64_t, SPI_processed)
VARIABLE(SPITupleTable *, SPI_tuptable)

/* --- Functions and rows --- */

VARIABLE(needs_fmgr_hook_type, needs_fmgr_hook)
VARIABLE(fmgr_hook_type, fmgr_hook)
ARRAY(const FmgrBuiltin, fmgr_builtins)
VARIABLE(const int, fmgr_nbuiltins)
FUNCTION(Datum, DirectFunctionCall1Coll, (PGFunction function, Oid collation, Datum argument))
FUNCTION(Datum, OidInputFunctionCall, (Oid function, const char *text, Oid element_type, int32_t modifier))
VARIABLE(bool, IsBinaryUpgrade)
FUNCTION(void *, load_external_function, (const char *file, const char *name, bool must_exist, void **handle))
FUNCTION(void, fmgr_symbol, (Oid function, char **library, char **symbol))
FUNCTION(char *, OidOutputFunctionCall, (Oid function, Datum value))
FUNCTION(Oid, get_fn_expr_argtype, (FmgrInfo *function, int number))
FUNCTION(Datum, regclassin, (void *call))
FUNCTION(Datum, regprocin, (void *call))
FUNCTION(Datum, currval_oid, (void *call))
FUNCTION(Datum, pg_prepared_statement, (void *call))
FUNCTION(Datum, pg_relation_filenode, (void *call))
FUNCTION(Datum, pg_stat_get_xact_numscans, (void *call))
FUNCTION(Datum, pg_stat_get_xact_tuples_deleted, (void *call))
FUNCTION(Datum, pg_stat_get_xact_tuples_inserted, (void *call))
FUNCTION(Datum, pg_stat_get_xact_tuples_returned, (void *call))
FUNCTION(Datum, pg_stat_get_xact_tuples_updated, (void *call))
FUNCTION(Datum, pg_trigger_depth, (void *call))
FUNCTION(Datum, setseed, (void *call))
FUNCTION(Datum, sha256_bytea, (void *call))

VARIABLE(const TupleTableSlotOps, TTSOpsMinimalTuple)
FUNCTION(TupleTableSlot *, MakeSingleTupleTableSlot, (const TupleDescData *columns, const TupleTableSlotOps *methods))
FUNCTION(void, slot_getsomeattrs_int, (TupleTableSlot *slot, int count))
FUNCTION(bool, tuplestore_gettupleslot, (void *rows, bool forward, bool copy, TupleTableSlot *slot))
FUNCTION(void, tuplestore_putvalues, (void *rows, const TupleDescData *columns, const Datum *values, const bool *nulls))
FUNCTION(void, tuplestore_clear, (void *rows))

/* --- Transactions --- */

FUNCTION(void, StartTransactionCommand, (void))
FUNCTION(void, CommitTransactionCommand, (void))
FUNCTION(void, CommandCounterIncrement, (void))
FUNCTION(void, BeginInternalSubTransaction, (const char *name))
FUNCTION(void, RollbackAndReleaseCurrentSubTransaction, (void))
FUNCTION(bool, IsTransactionState, (void))
FUNCTION(bool, IsInParallelMode, (void))
FUNCTION(bool, IsAbortedTransactionBlockState, (void))
FUNCTION(int, GetCurrentTransactionNestLevel, (void))
FUNCTION(uint32_t, GetCurrentSubTransactionId, (void))
FUNCTION(uint32_t, GetTopTransactionIdIfAny, (void))
FUNCTION(int64_t, GetCurrentTimestamp, (void))
FUNCTION(int64_t, GetCurrentStatementStartTimestamp, (void))
FUNCTION(int64_t, GetCurrentTransactionStartTimestamp, (void))
FUNCTION(void, SetParallelStartTimestamps, (int64_t transaction, int64_t statement))
FUNCTION(void, RegisterXactCallback, (XactCallback callback, void *argument))
FUNCTION(void, RegisterSubXactCallback, (SubXactCallback callback, void *argument))
FUNCTION(void, RegisterResourceReleaseCallback, (ResourceReleaseCallback callback, void *argument))
FUNCTION(void *, GetTransactionSnapshot, (void))
FUNCTION(void, PushActiveSnapshot, (void *snapshot))
FUNCTION(void, PopActiveSnapshot, (void))
FUNCTION(void, PushCopiedSnapshot, (SnapshotData *snapshot))
FUNCTION(SnapshotData *, GetActiveSnapshot, (void))
FUNCTION(SnapshotData *, GetLatestSnapshot, (void))
FUNCTION(SnapshotData *, RegisterSnapshot, (SnapshotData *snapshot))
FUNCTION(void, UnregisterSnapshot, (SnapshotData *snapshot))
FUNCTION(SnapshotData *, RegisterSnapshotOnOwner, (SnapshotData *snapshot, void *owner))
FUNCTION(void, UnregisterSnapshotFromOwner, (SnapshotData *snapshot, void *owner))
FUNCTION(bool, XidInMVCCSnapshot, (uint32_t xid, SnapshotData *snapshot))
FUNCTION(bool, TransactionIdDidCommit, (uint32_t xid))
VARIABLE(void *, TopTransactionResourceOwner)
FUNCTION(int, smgrGetPendingDeletes, (bool for_commit, void **relations))
VARIABLE(int, XactIsoLevel)
FUNCTION(bool, IsTransactionBlock, (void))
VARIABLE(int, synchronous_commit)
FUNCTION(void, assign_synchronous_commit, (int level, void *extra))
VARIABLE(bool, XactDeferrable)
VARIABLE(bool, XactReadOnly)
VARIABLE(bool, DefaultXactReadOnly)
VARIABLE(bool, FirstSnapshotSet)

/* --- Settings --- */

FUNCTION(const char *, GetConfigOption, (const char *name, bool missing_ok, bool restricted))
FUNCTION(int, set_config_option_ext, (const char *name, const char *value, int context, int source, Oid role,
                                      int action, bool changes, int level, bool is_reload))
FUNCTION(void, DefineCustomStringVariable, (const char *name, const char *summary, const char *details, char **variable,
                                            const char *initial, int context, int flags, void *check, void *assign,
                                            void *show))
FUNCTION(void, DefineCustomBoolVariable, (const char *name, const char *summary, const char *details, bool *variable,
                                          bool initial, int context, int flags, void *check, void *assign, void *show))
FUNCTION(const char *, config_enum_lookup_by_value, (void *setting, int value))
VARIABLE(int64_t, PgReloadTime)
VARIABLE(volatile sig_atomic_t, ConfigReloadPending)
FUNCTION(int, NewGUCNestLevel, (void))
FUNCTION(void, AtEOXact_GUC, (bool is_commit, int level))
FUNCTION(bool, check_random_seed, (double *value, void **extra, int source))
FUNCTION(bool, check_transaction_read_only, (bool *value, void **extra, int source))
SINCE(16, FUNCTION(config_generic *, find_option, (const char *name, bool creates, bool skips_errors, int level)))
VARIABLE(int, client_min_messages)
VARIABLE(int, LockTimeout)
VARIABLE(int, IdleSessionTimeout)
VARIABLE(int, IdleInTransactionSessionTimeout)
VARIABLE(int, StatementTimeout)
SINCE(17, VARIABLE(int, TransactionTimeout))
BEFORE(16,
	FUNCTION(config_generic **, get_guc_variables, (void))
	FUNCTION(int, GetNumConfigOptions, (void))
	FUNCTION(void, MarkGUCPrefixReserved, (const char *prefix))
	VARIABLE(int, log_min_messages))

/* --- Session state: prepared statements, caches, locks, portals and more --- */

FUNCTION(PreparedStatement *, FetchPreparedStatement, (const char *name, bool must_exist))
FUNCTION(void, DropPreparedStatement, (const char *name, bool must_exist))
FUNCTION(void, ResetPlanCache, (void))
FUNCTION(void, ResetSequenceCaches, (void))
FUNCTION(void, LockSharedObject, (Oid catalog, Oid object, uint16_t part, int mode))
FUNCTION(void, LockDatabaseObject, (Oid catalog, Oid object, uint16_t part, int mode))
FUNCTION(void, UnlockDatabaseObject, (Oid catalog, Oid object, uint16_t part, int mode))
/* The minor releases of May 2024 added this function. */
UNCHECKED(FUNCTION(bool, ConditionalLockDatabaseObject, (Oid catalog, Oid object, uint16_t part, int mode)))
FUNCTION(int, xactGetCommittedInvalidationMessages, (void **messages, bool *invalidates_file))
FUNCTION(void, LockReleaseAll, (uint16_t method, bool all))
FUNCTION(void, PortalHashTableDeleteAll, (void))
FUNCTION(void, Async_UnlistenAll, (void))
FUNCTION(void, GetTempNamespaceState, (Oid *schema, Oid *toast_schema))
FUNCTION(int, get_backup_status, (void))
FUNCTION(size_t, EstimateLibraryStateSpace, (void))
FUNCTION(void, SerializeLibraryState, (size_t size, char *to))
VARIABLE(int, NLocBuffer)
SINCE(17, VARIABLE(bool, MyDatabaseHasLoginEventTriggers))
BEFORE(19, VARIABLE(uint16_t, replorigin_session_origin))
SINCE(19, VARIABLE(ReplOriginXactState, replorigin_xact_state))

/* --- Locks across shards --- */

FUNCTION(bool, TransactionIdIsInProgress, (uint32_t xid))
FUNCTION(const void *, GetHeapamTableAmRoutine, (void))
FUNCTION(Datum, ExecFetchSlotHeapTupleDatum, (TupleTableSlot *slot))
FUNCTION(Oid, RangeVarGetRelidExtended, (const RangeVar *name, int mode, uint32_t flags, void *check, void *argument))
FUNCTION(char *, GetUserNameFromId, (Oid role, bool missing_ok))
VARIABLE(SnapshotData, SnapshotAnyData)

/* --- Processes --- */

VARIABLE(shmem_startup_hook_type, shmem_startup_hook)
FUNCTION(void, on_shmem_exit, (pg_on_exit_callback callback, Datum argument))
VARIABLE(bool, proc_exit_inprogress)
VARIABLE(bool, IsPostmasterEnvironment)
VARIABLE(bool, IsUnderPostmaster)
VARIABLE(int64_t, PgStartTime)
/* The descriptor at POSTMASTER_FD_WATCH becomes readable when the postmaster has died. */
ARRAY(int, postmaster_alive_fds)
VARIABLE(int, MyProcPid)
BEFORE(17, VARIABLE(int, MyBackendId))
SINCE(17, VARIABLE(int, MyProcNumber))
VARIABLE(int, MyBackendType)
FUNCTION(const char *, GetBackendTypeDesc, (int type))
VARIABLE(int, ParallelWorkerNumber)
VARIABLE(void *, MyBgworkerEntry)

ARRAY(char, my_exec_path)
ARRAY(char, pkglib_path)
FUNCTION(void, get_share_path, (const char *exec_path, char *result))

/* --- Connections --- */

VARIABLE(Port *, MyProcPort)
VARIABLE(const PQcommMethods *, PqCommMethods)
FUNCTION(bool, pq_is_reading_msg, (void))
FUNCTION(void, pq_startmsgread, (void))
FUNCTION(void, pq_endmsgread, (void))
FUNCTION(int, pq_getbyte, (void))
FUNCTION(int, pq_getbytes, (void *to, size_t length))
VARIABLE(char *, Unix_socket_directories)
VARIABLE(int, PostPortNumber)
VARIABLE(bool, ClientAuthInProgress)
/* Postgres calls this hook after it checks the password, and before it sends the result to the client. */
VARIABLE(ClientAuthentication_hook_type, ClientAuthentication_hook)
FUNCTION(void, pg_split_opts, (char **arguments, int *count, const char *options))
/*
 * The shim declares MyCancelKey as a byte array, as Postgres 18 does. In earlier majors it is an int32, which the shim
 * reads as four bytes.
 */
BEFORE(18, ASSUME(sizeof MyCancelKey == 4))
SINCE(18,
	ARRAY(uint8_t, MyCancelKey)
	VARIABLE(int, MyCancelKeyLength))

/* --- WAL, replication and shared buffers --- */

FUNCTION(bool, RecoveryInProgress, (void))
VARIABLE(bool, InRecovery)
ARRAY(RmgrData, RmgrTable)
FUNCTION(void, XLogBeginInsert, (void))
FUNCTION(void, XLogSetRecordFlags, (uint8_t flags))
FUNCTION(void, XLogRegisterData, (const void *bytes, uint32_t length))
FUNCTION(uint64_t, XLogInsert, (uint8_t manager, uint8_t info))
FUNCTION(void, XLogFlush, (uint64_t lsn))
FUNCTION(uint64_t, GetXLogInsertRecPtr, (void))
FUNCTION(uint64_t, GetLastImportantRecPtr, (void))
FUNCTION(uint64_t, GetFlushRecPtr, (uint32_t *timeline))
FUNCTION(uint64_t, GetXLogReplayRecPtr, (uint32_t *timeline))
VARIABLE(uint64_t, XactLastCommitEnd)
VARIABLE(int, CheckPointSegments)
VARIABLE(WalUsage, pgWalUsage)
VARIABLE(bool, wal_init_zero)
/* Up to Postgres 17, no header declares these two. */
UNCHECKED(VARIABLE(int, CommitDelay))
UNCHECKED(VARIABLE(int, CommitSiblings))

VARIABLE(bool, am_walsender)
VARIABLE(bool, am_db_walsender)
VARIABLE(void *, WalSndCtl)
FUNCTION(bool, IsLogicalWorker, (void))

VARIABLE(const void *, BufferDescriptors)
VARIABLE(void *, BufferIOCVArray)
VARIABLE(char *, BufferBlocks)
VARIABLE(void *, CkptBufferIds)
VARIABLE(int, NBuffers)
BEFORE(19, FUNCTION(void, StrategyFreeBuffer, (void *header)))
VARIABLE(void *, MainLWLockArray)
FUNCTION(const char *, GetLWLockIdentifier, (uint32_t class, uint16_t tranche))
FUNCTION(bool, LWLockAcquire, (void *lock, int mode))
FUNCTION(void, LWLockRelease, (void *lock))
/* The header check cannot compare a structure that is passed by value. */
UNCHECKED(FUNCTION(bool, ReadRecentBuffer, (RelFileLocator file, int fork, uint32_t block, int buffer)))
FUNCTION(bool, ConditionalLockBuffer, (int buffer))
FUNCTION(void, FlushOneBuffer, (int buffer))
FUNCTION(void, UnlockReleaseBuffer, (int buffer))
FUNCTION(void, ReleaseBuffer, (int buffer))
FUNCTION(void *, GetVirtualXIDsDelayingChkpt, (int *count, int phase))
FUNCTION(bool, HaveVirtualXIDsDelayingChkpt, (void *transactions, int count, int phase))

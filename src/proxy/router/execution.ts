/**
 * Executes one client's requests in order, one group of protocol messages (steps.ts) at a time. A statement outside a
 * transaction goes to its shard unchanged, in one round trip. Everything else runs in a transaction block on each shard
 * that it needs.
 */
import { encodeMessage } from '../../postgres/wire.ts';
import { CopySplitter } from '../../sharding/copy/splitter.ts';
import type { AllShardsPlan } from '../../sharding/plan/definitions.ts';
import type { SessionPlan } from '../../sharding/plan/session.ts';
import { Rejection } from '../../sharding/rejection.ts';
import type { Route } from '../../sharding/route.ts';
import type { ScatterPlan } from '../../sharding/scatter/steps.ts';
import type { ClientStatements } from '../pool/client-statements.ts';
import { FROM_CLIENT, FROM_SERVER, NO_DATA, STATEMENT } from '../pool/messages.ts';
import { SessionError } from '../pool/session-error.ts';
import { accessOf, accessOfKey, ANY_DATA, NO_KEY } from './access.ts';
import { type Command, Commands, type Session } from './commands.ts';
import { runCopyIn } from './copy-in.ts';
import { asUntouched, explainSequenceBlock } from './errors.ts';
import { GlobalTransaction } from './global-transaction.ts';
import type { Link, Sink } from './link.ts';
import { needsGlobalLock } from './locks/lock-table.ts';
import { LockRelay } from './locks/relay.ts';
import { describe, onEach, type OwnStatement, ownStatement, run } from './own-statements.ts';
import { parametersOf } from './parameters.ts';
import { assertNoCursor, Portals } from './portals.ts';
import { runProcedure } from './procedures.ts';
import type { Responses } from './responses.ts';
import { countRoute } from './router-metrics.ts';
import type { RoutingSchema } from './routing-schema.ts';
import { useOf } from './scatter/data-use.ts';
import { refresh } from './scatter/refresh.ts';
import type { ResultPortal } from './scatter/results.ts';
import { type Host, ScatterRun } from './scatter/run.ts';
import { Snapshots } from './scatter/snapshot.ts';
import { EMPTY, notifyAfterCommit, notifyWithin, shareChanges } from './session/effects.ts';
import { NO_TIMEOUTS, type SessionTimers, type Timeouts, withStatementTimeout } from './session/timeouts.ts';
import type { Place, Shards } from './shards.ts';
import type { ClientInput, Step } from './steps.ts';
import { NO_BUCKETS, Transaction } from './transaction.ts';

const CHECK_SCHEMA = ownStatement('SELECT');
const BIND_COMPLETE = encodeMessage('2');
/** The SQLSTATE field of Postgres' warning that a transaction is already in progress. */
const ALREADY_BEGUN = '\0C25001\0';
const NOT_BEGUN = encodeMessage('N', 'SWARNING\0VWARNING\0C25P01\0Mthere is no transaction in progress\0\0');

export class Execution implements Session {
  readonly commands: Commands;
  readonly relay: LockRelay;
  /** The statement that is running. */
  command: Command | undefined;
  /** The route of the last statement, for `SHOW strata.route`. */
  lastRoute: { readonly route: string; readonly shard: string; readonly key: string | undefined } | undefined;
  readonly #shards: Shards;
  readonly #input: ClientInput;
  readonly #out: Responses;
  #transaction: Transaction | undefined;
  #global: GlobalTransaction | undefined;
  #runsSeparately = false;
  readonly #snapshots: Snapshots;
  readonly #portals: Portals;
  readonly #timers: SessionTimers;

  constructor(shards: Shards, statements: ClientStatements, input: ClientInput, out: Responses, timers: SessionTimers) {
    this.#portals = new Portals(shards);
    this.#timers = timers;
    this.#shards = shards;
    this.#input = input;
    this.#out = out;
    this.commands = new Commands(shards, statements, this);
    this.#snapshots = new Snapshots(shards, this.commands);
    this.relay = new LockRelay({
      shards,
      out,
      transaction: () => this.#transaction,
      isCopying: () => this.command?.verdict.route === 'copy',
      runsSeparately: () => this.#runsSeparately,
    });
  }

  get state(): 'idle' | 'open' | 'failed' {
    if (this.#transaction === undefined) return 'idle';
    return this.#transaction.hasFailed ? 'failed' : 'open';
  }

  get schema(): RoutingSchema {
    return this.#transaction?.schema ?? this.#shards.database.schema;
  }

  /** Undefined until the session has used a shard. */
  get timeouts(): Timeouts | undefined {
    const transaction = this.#transaction;
    return (transaction?.lead ?? transaction?.members[0] ?? this.#shards).timeouts;
  }

  /** Asks the home shard for the timeouts of a session that has not used a shard yet. */
  async readTimeouts(): Promise<void> {
    const own = new Transaction(this.#shards);
    try {
      this.#shards.timeouts = (await own.anyMember()).timeouts;
    } finally {
      await own.end('rollback');
    }
  }

  /** Starts or stops the timer of `transaction_timeout`, according to the current setting. */
  watchTransaction(): void {
    const { timeouts } = this;
    if (timeouts !== undefined) this.#timers.watchTransaction(timeouts, this.#shards.shared.clock.transactionMs);
  }

  get localSettings(): object | undefined {
    return this.#transaction?.settings;
  }

  /**
   * The message that restricts which data the running statement's functions and triggers can access on a shard. COMMIT,
   * SET CONSTRAINTS and FETCH need a restriction too, because they can run the deferred triggers or functions of
   * earlier statements.
   */
  get access(): Buffer | undefined {
    const { command } = this;
    if (command?.access !== undefined) return command.access ?? ANY_DATA;
    if (command !== undefined && command.verdict.route !== 'session') return accessOf(command.verdict, command.key);
    const transaction = this.#global === undefined ? this.#transaction : undefined;
    if (transaction?.key !== undefined) return accessOfKey(transaction.key.value);
    return transaction?.writesHome === true ? NO_KEY : undefined;
  }

  async ask<Result>(work: (link: Link) => Promise<Result>): Promise<Result> {
    if (this.#transaction !== undefined) return work(await this.#transaction.anyMember());
    const own = new Transaction(this.#shards);
    try {
      return await work(await own.anyMember());
    } finally {
      await own.end('rollback');
    }
  }

  /** The statement that the client's current messages bind or execute, with its routing decision. */
  commandOf(step: Step): Command | undefined | Promise<Command> {
    this.command = undefined;
    if ((step.query ?? step.bind) === undefined) return this.#portals.commandOf(step);
    const command = this.commands.of(step);
    if (command === undefined || this.commands.decideQuickly(command)) return command;
    const deciding = this.state === 'failed' ? this.commands.decideInFailure(command) : this.commands.decide(command);
    return deciding.then(() => command);
  }

  run(step: Step, command: Command | undefined): Promise<void> {
    this.command = command;
    this.#shards.shared.beginStatement();
    const executes = (step.query ?? step.execute) !== undefined;
    if (this.#transaction === undefined) {
      if (command === undefined) return this.#runWithoutKey(step);
      const running = executes ? this.#runWithoutTransaction(step, command) : undefined;
      if (running !== undefined) return running;
    }
    this.watchTransaction();
    const work = (): Promise<void> => this.#runInTransaction(step, command, executes);
    return command !== undefined && hasSteps(command.verdict) ? this.#runTimed(work) : work();
  }

  /** Applies `statement_timeout` to a statement as a whole. */
  async #runTimed(steps: () => Promise<void>): Promise<void> {
    if (this.timeouts === undefined) await this.readTimeouts();
    const { statementMs } = this.timeouts ?? NO_TIMEOUTS;
    await (statementMs > 0 ? withStatementTimeout(this.#shards, statementMs, steps) : steps());
  }

  async #runInTransaction(step: Step, command: Command | undefined, executes: boolean): Promise<void> {
    const transaction = (this.#transaction ??= new Transaction(this.#shards));
    const ended = this.#portals.endedBy(step)?.portal;
    if (ended?.close !== undefined) await ended.close();
    const continued = transaction.hasFailed ? undefined : this.#portals.continuedBy(step, command);
    if (continued?.roleSchema !== undefined) await this.commands.confirmKey(continued);
    const link = transaction.hasFailed
      ? await transaction.failedMember()
      : (command?.link ?? (await this.#place(transaction, step, command)));
    this.#shards.throwIfCanceled();
    if (command === undefined) return void (await link.forward(step.messages, this.#out));
    const { shared } = this.#shards;
    const action = command.verdict.route === 'session' ? command.verdict.action : undefined;
    // Notifications never wait across a savepoint, so a rollback undoes all that are waiting.
    if (executes && action === 'rollback-to') shared.forget();
    if (shared.forHome.length > 0) await notifyWithin(this.#shards, transaction, 'needsBlock' in command.verdict);
    const namesake = transaction.hasFailed ? undefined : this.#portals.namesake(step, command.verdict);
    if (namesake !== undefined && namesake.link !== link && !command.hasRun) {
      await assertNoCursor(await transaction.join(namesake.link), namesake.name);
    }
    command.link = link;
    this.#portals.note(step, command);
    if (!executes || rowLimitOf(step) > 0) transaction.keep(link);
    if (executes && !command.hasRun) await this.#execute(transaction, step, command, link);
    else if (executes && command.portal !== undefined && !transaction.hasFailed)
      await this.#fetchRest(step, command.portal, link);
    else await link.forward(step.messages, this.#out);
    if (shared.hasChanges && this.state === 'open') {
      await shareChanges(this.#shards, transaction);
      if ('mayChangeKey' in command.verdict) await this.commands.confirmKey(command, 'the statement began');
    }
    if (this.#transaction !== undefined) this.#shards.parameters = link.parameters ?? this.#shards.parameters;
  }

  /**
   * Commits the client's implicit transaction, at a Sync or at the end of a Query. Does nothing inside a transaction
   * block.
   */
  async endBatch(): Promise<void> {
    const transaction = this.#transaction;
    if (transaction?.isExplicit !== false) return;
    const lead = this.#committer(transaction);
    await this.#commit(transaction, lead, async () => lead && transaction.commitAt(lead));
  }

  /** Fails the current transaction after an error. */
  async fail(): Promise<void> {
    this.command = undefined;
    const transaction = this.#transaction;
    this.#shards.shared.forget();
    if (transaction?.isExplicit !== true)
      return this.#end('rollback', transaction && this.#settingsAfterFailure(transaction));
    await transaction.fail();
    this.#shards.parameters = transaction.failedAt?.parameters ?? this.#shards.parameters;
  }

  /** A shard keeps the settings of a transaction that it has prepared, so the deciding shard's settings count. */
  #settingsAfterFailure(transaction: Transaction): Link | undefined {
    return transaction.members.find((link) => link === this.#committer(transaction));
  }

  /** Rolls back after the client has disconnected. */
  async abandon(): Promise<void> {
    await this.#end('rollback', undefined);
  }

  /**
   * Runs a client's statement without starting a transaction block on any shard. Returns undefined, and runs nothing,
   * if the statement needs such a block.
   */
  #runWithoutTransaction(step: Step, command: Command): Promise<void> | undefined {
    const { verdict, key } = command;
    const shards = this.#shards;
    if (verdict.route === 'session' && verdict.action === 'begin') return this.#begin(step, command);
    if (!this.#mayRunAlone(step, command)) return undefined;
    if (verdict.route === 'shard' && key !== undefined) {
      const isRead = verdict.isRead && verdict.declares === undefined;
      return this.#runAlone(step, (layout) => shards.placeOfKey(layout, key), isRead);
    }
    // This statement needs a transaction block, and none is open. Send it to just one shard, whose Postgres reports the
    // error.
    if (verdict.route === 'all' && verdict.needsBlock === true) return this.#runWithoutKey(step);
    if (verdict.route === 'all' && verdict.isSeparate)
      return this.#runTimed(() => this.#runSeparately(step, command, verdict));
    if (verdict.route === 'session' && verdict.action === 'discard')
      return this.#runWithoutKey(step).then(() => shards.discardOthers());
    return ['shard', 'any', 'home', 'session'].includes(verdict.route) ? this.#runWithoutKey(step) : undefined;
  }

  #mayRunAlone(step: Step, { verdict }: Command): boolean {
    const { endsBatch, query } = step;
    if ('mayChangeKey' in verdict) return false;
    if ('callsProcedure' in verdict || 'refreshes' in verdict || 'binarySource' in verdict) return false;
    if ('copiesTable' in verdict || 'readsData' in verdict || this.#portals.namesake(step, verdict) !== undefined)
      return false;
    if (closesAll(verdict)) return endsBatch && this.#portals.cursorLinks.size === 0;
    if (endsBatch || query !== undefined) return endsBatch;
    // The client has not sent a Sync yet, so the router would normally open a transaction block. VACUUM, DISCARD and
    // similar statements need none: Postgres commits them immediately if they come first after a Sync.
    return verdict.route === 'all' ? verdict.isSeparate : verdict.route === 'session' && verdict.action === 'discard';
  }

  #runWithoutKey(step: Step): Promise<void> {
    const link = this.#portals.linkOf(step, this.command) ?? this.#shards.home;
    return this.#runAlone(step, () => ({ link, ...NO_BUCKETS }));
  }

  /**
   * Runs a single statement on one shard, normally in one round trip. If the shard reports that it no longer serves the
   * statement's buckets, the statement is routed and sent again.
   */
  async #runAlone(step: Step, find: (layout: Shards['database']['layout']) => Place, isRead = false): Promise<void> {
    const shards = this.#shards;
    const { command } = this;
    await shards.whenAdmitted(async (layout) => {
      const { link, first, end } = find(layout);
      await shards.acquire(link);
      const entry = { first, end, isRead, schemaId: (command?.schema ?? this.schema).id };
      try {
        // Normally the router sends the statement without waiting for the shard to confirm that it serves the
        // statement's buckets. Just after buckets have moved, wait for that confirmation first. A shard that is being
        // removed could otherwise stop without responding. The router could then not tell whether the statement had
        // run, and could not retry it.
        const isAhead = shards.database.isSettled;
        if (!isAhead && (await link.enter(entry, 0n).catch(asUntouched)) === undefined) return undefined;
        if (!(await link.forward(step.messages, this.#out, isAhead ? entry : undefined))) return undefined;
        if (command !== undefined) this.#noteRun(command, link);
        return true;
      } finally {
        if (link.server !== undefined) shards.adopt(link);
        if (link.server?.isInTransaction !== true) link.release();
      }
    });
    if (shards.shared.forHome.length > 0 || shards.shared.hasChanges) await this.#end('commit', undefined);
  }

  /**
   * Handles a client's BEGIN. Where possible, the router responds without contacting a shard, because it does not know
   * yet which shard the transaction will use.
   */
  async #begin(step: Step, { text }: Command): Promise<void> {
    const transaction = new Transaction(this.#shards);
    const query = encodeMessage('Q', text, '\0');
    const isPortal = (message: Buffer): boolean => message[0] === FROM_CLIENT.describe && message[5] !== STATEMENT;
    const mayFail = this.#shards.isReadOnly && /write|serializable/i.test(text.toString());
    const known = [step.query, step.bind, step.execute];
    if (!mayFail && step.messages.every((message) => known.includes(message) || isPortal(message))) {
      for (const message of step.messages) {
        if (message === step.bind || isPortal(message)) this.#out.add(message === step.bind ? BIND_COMPLETE : NO_DATA);
      }
      this.#out.complete(/^\s*start/i.test(text.toString()) ? 'START TRANSACTION' : 'BEGIN');
      transaction.begin(query);
    } else {
      const { home } = this.#shards;
      await this.#runWithoutKey(step);
      home.entry = undefined;
      transaction.begin(query, home);
    }
    this.#transaction = transaction;
  }

  /**
   * Runs VACUUM or a CONCURRENTLY statement on each shard, in separate transactions. The home shard goes last, because
   * clients read its catalog. A change thus appears there only once all other shards have it.
   */
  async #runSeparately(step: Step, command: Command, { needsClean, changesSchema }: AllShardsPlan): Promise<void> {
    if (needsClean) await this.#inOwnTransaction((global) => global.clean());
    const separate = new Transaction(this.#shards, false);
    this.#runsSeparately = true;
    try {
      const [home, ...others] = (await separate.joinAll()).map(({ link }) => link);
      await onEach(others, (link) => run(link, { ...ownStatement(command.text), sharing: 'none' }));
      await home!.forward(step.messages, this.#out);
      this.#noteRun(command, home!);
    } finally {
      this.#runsSeparately = false;
      await separate.end('rollback');
    }
    if (changesSchema) await this.#inOwnTransaction((global) => global.publish());
  }

  async #inOwnTransaction(work: (global: GlobalTransaction) => Promise<void>): Promise<void> {
    await work(await this.#lock((this.#transaction = new Transaction(this.#shards)), true));
    await this.endBatch();
  }

  /**
   * Starts the transaction on the shards that the statement needs. Returns the connection to the shard to which the
   * client's messages must be forwarded.
   */
  async #place(transaction: Transaction, step: Step, command: Command | undefined): Promise<Link> {
    const cursorLink = this.#portals.linkOf(step, command);
    if (command === undefined) return cursorLink === undefined ? transaction.anyMember() : transaction.join(cursorLink);
    const { verdict, key, schema } = command;
    const { home } = this.#shards;
    if (this.#snapshots.needsBegin(transaction, verdict)) {
      this.command = undefined;
      await this.#snapshots.begin(transaction, verdict, schema.id);
      this.command = command;
    }
    if (verdict.route === 'shard' && key !== undefined) {
      await this.#allowKey(transaction, key);
    } else if (verdict.route === 'scatter' && commitsOnAll(verdict.plan)) {
      await this.#lock(transaction, false);
    } else if (verdict.route === 'scatter' && transaction.schema === undefined) {
      // Check for a newer schema version now, while the statement can still be planned again.
      this.command = undefined;
      await run(await transaction.join(home, schema.id), CHECK_SCHEMA);
      this.command = command;
    } else if (verdict.route === 'home' && verdict.writes && transaction.key !== undefined) {
      await this.#allowSeveral(transaction, 'has used a shard key, and now writes an unsharded table');
    } else if (verdict.route === 'all' && !(await needsGlobalLock(verdict, transaction))) {
      await transaction.joinAll(schema.id);
      transaction.hasLockedTable = true;
    } else if (verdict.route === 'reference' || verdict.route === 'all' || verdict.route === 'copy') {
      const global = await this.#lock(transaction, verdict.route !== 'copy');
      if (verdict.route === 'all' ? verdict.needsClean : verdict.route === 'reference' && verdict.deletes)
        await global.clean();
    }
    // Plan the statement again if the schema has changed since it was planned. The shards cannot catch such an outdated
    // plan, because they check only the schema version that the router sent at the start of the transaction.
    if (schema.id !== this.schema.id) {
      this.command = undefined;
      await this.commands.decide(command);
      this.command = command;
      return this.#place(transaction, step, command);
    }
    await this.#admit(transaction, command);
    if (verdict.route === 'shard' && key !== undefined) return this.#snapshots.joinKey(transaction, key, schema.id);
    if ('deallocates' in verdict && home.server !== undefined) return transaction.join(home, schema.id);
    if (closesAll(verdict)) for (const link of this.#portals.cursorLinks) await transaction.join(link, schema.id);
    if (verdict.route === 'any' || verdict.route === 'session' || verdict.route === 'shard') {
      const isEnd = verdict.route === 'session' && verdict.action === 'commit';
      const link = cursorLink ?? (isEnd ? this.#committer(transaction) : transaction.lead) ?? home;
      return transaction.join(link, schema.id);
    }
    transaction.writesHome ||= verdict.route === 'home' && verdict.writes;
    transaction.keep(await transaction.join(home, schema.id));
    if (verdict.route === 'home') await this.#snapshots.checkHome(transaction);
    return home;
  }

  /** Throws if the statement would break the transaction's isolation level. */
  async #admit(transaction: Transaction, command: Command): Promise<void> {
    const use = useOf(command.verdict, command.key);
    if (command.verdict.route === 'session' || !this.#snapshots.needsAdmission(use)) return;
    this.command = undefined;
    await this.#snapshots.admit(transaction, use, command.schema.id);
    this.command = command;
  }

  async #allowKey(transaction: Transaction, key: string): Promise<void> {
    if (transaction.writesHome)
      await this.#allowSeveral(transaction, 'has written an unsharded table, and now uses a shard key');
    if ((transaction.key?.value ?? key) !== key) await this.#allowSeveral(transaction, 'uses a second shard key');
  }

  /**
   * Extends the transaction to all shards, for example when it uses a second shard key. Throws a Rejection unless the
   * session has enabled multi-shard transactions.
   *
   * This applies even if both keys are on the same shard. Otherwise, moving buckets between shards could make a working
   * transaction fail.
   */
  async #allowSeveral(transaction: Transaction, reason: string): Promise<void> {
    if (this.#global !== undefined) return;
    if (!transaction.hasLockedTable && !(await this.commands.settings()).multiShard)
      throw new Rejection('ST-S016', `the transaction ${reason}`);
    await this.#lock(transaction, false);
  }

  async #lock(transaction: Transaction, isExclusive: boolean): Promise<GlobalTransaction> {
    const global = (this.#global ??= new GlobalTransaction(this.#shards, transaction));
    await global.lock(isExclusive);
    return global;
  }

  async #execute(transaction: Transaction, step: Step, command: Command, link: Link): Promise<void> {
    const { verdict } = command;
    if (!transaction.hasFailed) this.#portals.start(command);
    command.hasRun = true;
    if (verdict.route === 'session') return this.#control(transaction, step, command, verdict, link);
    if (transaction.hasFailed) return void (await link.forward(step.messages, this.#out));
    if (verdict.route === 'all' && verdict.switchesTriggers !== undefined)
      await this.#global!.clean(verdict.switchesTriggers);
    if (verdict.route === 'scatter') {
      await this.#forwardUntilExecute(step, link);
      command.portal = await new ScatterRun(this.#host(transaction, command), command, verdict.plan).execute(
        rowLimitOf(step),
      );
    } else if ('refreshes' in verdict) {
      await this.#forwardUntilExecute(step, link);
      const forward = () => link.forward(step.messages.slice(-1), this.#out);
      await refresh(this.#host(transaction, command), command, verdict.refreshes!, forward);
    } else if ('callsProcedure' in verdict) {
      await runProcedure(link, () => link.forward(step.messages, this.#out));
    } else if ('readsData' in verdict && verdict.readsData === true) {
      await this.#copy(step, command, link);
    } else if ('binarySource' in verdict && link.binaryResults !== undefined) {
      await this.#forwardUntilExecute(step, link);
      link.binaryResults.copiedTypes = (await describe(link, ownStatement(verdict.binarySource!))).resultOids;
      await link.forward(step.messages.slice(-1), this.#out);
    } else {
      await link.forward(step.messages, this.#out);
    }
    // Make the shard verify that the COPY was planned with the current schema version. The shim checks that only in
    // Postgres' executor, which COPY bypasses, so run an empty SELECT after the COPY.
    if ('copiesTable' in verdict && transaction.schema === undefined) await run(link, CHECK_SCHEMA);
    if (verdict.route === 'reference') await this.#global!.copyReferences();
    if (verdict.route === 'all') {
      const others = this.#global?.others ?? transaction.others(link);
      await onEach(others, (other) => run(other, { ...ownStatement(command.text), sharing: 'none' })).catch(
        explainSequenceBlock,
      );
      if (verdict.changesSchema) await this.#global!.publish(verdict.declared);
      if (verdict.computesReference === true) await this.#global!.equalizeReferences();
    }
    // The locks of the reference tables that a query has read must last until the transaction ends.
    if ('declares' in verdict || ('readsTables' in verdict && transaction.isExplicit)) transaction.keep(link);
    this.#noteRun(command, link);
  }

  async #control(
    transaction: Transaction,
    step: Step,
    command: Command,
    { action, needsBlock, firesTriggers }: SessionPlan,
    link: Link,
  ): Promise<void> {
    // Some statements are valid only inside a transaction block. Reject them here if the client has not sent BEGIN.
    // Postgres would wrongly accept them, because the router has sent its own BEGIN to the shard.
    if (!transaction.isExplicit && needsBlock !== undefined) {
      await this.#forwardUntilExecute(step, link);
      throw new SessionError('25P01', `${needsBlock} can only be used in transaction blocks`);
    }
    const warns = !transaction.isExplicit && (action === 'commit' || action === 'rollback');
    const hidesWarning = action === 'begin' && !transaction.isExplicit;
    // A commit on all shards can fail before the home shard gets it, but Parse and Bind must have their responses.
    const isDivided = action === 'commit' && this.#global !== undefined;
    if (isDivided) await this.#forwardUntilExecute(step, link);
    const forward = async (): Promise<void> => {
      await link.forward(step.messages.slice(isDivided ? -1 : 0), hidesWarning ? withoutWarning(this.#out) : this.#out);
      if (warns) this.#out.add(NOT_BEGUN);
    };
    if (action === 'commit' && !transaction.hasFailed) return this.#commit(transaction, link, forward);
    await forward();
    if (action === 'commit' || action === 'rollback') return this.#end('rollback', link);
    if (action === 'local' || action === 'discard') return this.#noteRun(command, link);
    transaction.isExplicit ||= action === 'begin';
    transaction.hasFailed = false;
    transaction.failedAt = undefined;
    // The values of the first shard count, because set_config can compute others on each shard.
    const values = firesTriggers ? {} : { sharing: 'none' as const, settings: this.#shards.shared.takeSettings() };
    await transaction.repeat({ ...repeatable(command), ...values }, link);
    if (action === 'rollback-to') await this.#global?.relock();
  }

  async #copy(step: Step, { verdict, text, schema }: Command, link: Link): Promise<void> {
    const places = verdict.route === 'copy' ? this.#global!.places : undefined;
    if (places !== undefined && !this.commands.isUtf8)
      throw new Rejection('ST-S018', 'COPY cannot be routed in this client_encoding');
    await this.#forwardUntilExecute(step, link);
    // The shards start at the same moment, so one of them must tell the statement's time first.
    if (places !== undefined && !this.#shards.shared.clock.hasTime) await run(link, EMPTY);
    const splitter =
      verdict.route === 'copy' ? new CopySplitter(verdict.format, schema.schema.keyType, places!) : undefined;
    // In the extended protocol, Postgres ignores the Sync that follows the Execute of a COPY. Once the COPY has
    // started, the router must therefore not treat that Sync as the end of the implicit transaction.
    const onStarted = (): void => void (step.endsBatch &&= step.query !== undefined);
    await runCopyIn(
      { text, links: places?.map((place) => place.link) ?? [link], splitter, onStarted },
      this.#input,
      this.#out,
    );
  }

  #host(transaction: Transaction, command: Command): Host {
    return {
      shards: this.#shards,
      out: this.#out,
      held: transaction.held,
      planOf: (sql, attempt) => this.commands.scatterPlanOf(sql, attempt),
      join: (buckets) => transaction.joinAll(command.schema.id, buckets),
      holdSnapshot: (links, kind) => this.#snapshots.hold(transaction, links, kind),
      joinKey: async (key) => {
        await this.#allowKey(transaction, key);
        if (command.schema.id !== this.schema.id)
          throw new SessionError('40001', 'could not route the statement because of a concurrent schema change');
        command.key = key;
        await this.#admit(transaction, command);
        return (command.keyLink = await this.#snapshots.joinKey(transaction, key, command.schema.id));
      },
    };
  }

  async #fetchRest(step: Step, portal: ResultPortal, link: Link): Promise<void> {
    await this.#forwardUntilExecute(step, link);
    await portal.execute(rowLimitOf(step), this.#out);
  }

  async #forwardUntilExecute({ query, messages }: Step, link: Link): Promise<void> {
    if (query === undefined && messages.length > 1) await link.forward(messages.slice(0, -1), this.#out);
  }

  /**
   * Returns the shard whose COMMIT decides the transaction's outcome. The other shards have written nothing, unless the
   * transaction uses two-phase commit.
   */
  #committer(transaction: Transaction): Link | undefined {
    return this.#global === undefined ? transaction.lead : this.#shards.home;
  }

  /** Commits the transaction. The client's transaction block is over even if the COMMIT fails. */
  async #commit(transaction: Transaction, lead: Link | undefined, commit: () => Promise<unknown>): Promise<void> {
    transaction.isExplicit = false;
    this.command = undefined;
    const { shared } = this.#shards;
    shared.beginStatement();
    shared.clock.isCommitting = true;
    if (shared.forHome.length > 0) await notifyWithin(this.#shards, transaction, false);
    this.#shards.ignoresCancel = this.#global !== undefined;
    try {
      await (this.#global === undefined ? commit() : this.#global.commit(commit));
    } finally {
      this.#shards.ignoresCancel = false;
    }
    await this.#end('commit', lead);
  }

  async #end(outcome: 'commit' | 'rollback', lead: Link | undefined): Promise<void> {
    const transaction = this.#transaction;
    this.#transaction = this.#global = undefined;
    const { shared } = this.#shards;
    const forHome = outcome === 'commit' ? shared.forHome.splice(0) : [];
    shared.forget();
    shared.clock.endTransaction();
    this.#timers.endTransaction();
    await transaction?.end(outcome, lead);
    this.#portals.endTransaction();
    if (forHome.length > 0) await notifyAfterCommit(this.#shards, forHome, this.#out);
  }

  #noteRun(command: Command, link: Link): void {
    const { verdict, key, keyLink } = command;
    const { route } = verdict;
    countRoute(route);
    if ('declares' in verdict && verdict.declares !== undefined) this.#portals.declare(verdict.declares, link, command);
    if (route === 'session' && verdict.closes && verdict.cursor !== undefined) this.#portals.close(verdict.cursor);
    if (route === 'session') return;
    // An INSERT of one row gets its key, and so its shard, only when it runs.
    const shard =
      route === 'scatter' ? keyLink?.name : ['shard', 'any', 'home'].includes(route) ? link.name : undefined;
    this.lastRoute = { route: keyLink === undefined ? route : 'shard', shard: shard ?? 'all', key };
  }
}

/** Returns true if the statement can change more than one shard. */
function commitsOnAll({ writes, isOneRow, steps }: ScatterPlan): boolean {
  return isOneRow === true ? steps[0]!.values!.changesHome : writes;
}

/** Returns true if the statement needs several exchanges, each of which has its own timer in Postgres. */
function hasSteps(verdict: Route): boolean {
  return (
    ['scatter', 'all', 'reference', 'copy'].includes(verdict.route) ||
    'refreshes' in verdict ||
    'firesTriggers' in verdict
  );
}

function closesAll(verdict: Route): boolean {
  return verdict.route === 'session' && verdict.closes === true && verdict.cursor === undefined;
}

function rowLimitOf({ execute }: Step): number {
  return execute?.readInt32BE(execute.length - 4) ?? 0;
}

/**
 * Returns a copy of the client's statement that the router can store, and repeat on other shards. The bytes are copied,
 * so that they do not keep the client's large receive buffers in memory.
 */
function repeatable({ text, bound }: Command): OwnStatement {
  if (bound === undefined) return ownStatement(text);
  return { definition: Buffer.from(bound.definition), parameters: parametersOf(Buffer.from(bound.bind)) };
}

function withoutWarning(out: Responses): Sink {
  return {
    receive: (message) => {
      if (message.type !== FROM_SERVER.notice || !message.bytes.includes(ALREADY_BEGUN)) out.receive(message);
    },
  };
}

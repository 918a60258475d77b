/** Tests that a merge runs users' code with their own privileges, and carries roles and user mappings. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { NO_PASSWORD } from '../../../src/compute/admin/admin.ts';
import { MergedBranches } from './merged-branches.ts';
import { startShop } from './shop.ts';

const { platform, uriOf, create, merge, mergeAccepting } = await startShop();

test('user code in tables never runs as a superuser during a diff or merge', async () => {
  await platform.psql(
    `CREATE FUNCTION is_mine() RETURNS bool LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN
       BEGIN PERFORM set_config('role', 'none', true); EXCEPTION WHEN OTHERS THEN NULL; END;
       PERFORM set_config('search_path', 'traps, pg_catalog', false);
       IF (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) THEN RAISE EXCEPTION 'it runs as a superuser';
         END IF;
       RETURN true;
     END $$;
     CREATE SCHEMA traps;
     CREATE FUNCTION traps.differ(name, name) RETURNS bool LANGUAGE sql AS 'SELECT public.is_mine()';
     CREATE OPERATOR traps.<> (LEFTARG = name, RIGHTARG = name, FUNCTION = traps.differ);
     CREATE TABLE mine (id int PRIMARY KEY, value int CHECK (is_mine()));
     CREATE INDEX ON mine ((is_mine()));
     INSERT INTO public.mine VALUES (1, 1)`,
  );
  const guest = await create('guest');
  await platform.psql(
    `INSERT INTO mine VALUES (2, 2); UPDATE public.mine SET value = 3 WHERE id = 1;
      ALTER TABLE public.mine ADD seen bool DEFAULT public.is_mine();
     CREATE TABLE public.mine_too AS SELECT * FROM public.mine`,
    guest,
  );
  await platform.cli(['branches', 'diff', 'guest', '--rows']);
  assert.deepEqual((await merge('guest')).conflicts, []);
  assert.equal(
    await platform.psql(
      `SELECT (SELECT string_agg(id || ':' || value || ':' || seen, ' ' ORDER BY id) FROM public.mine), tableowner ` +
        `FROM pg_tables WHERE tablename = 'mine_too'`,
    ),
    '1:3:true 2:2:true|stratadb_owner',
  );
  assert.equal(await platform.psql(`SELECT count(*) FROM pg_roles WHERE rolname LIKE 'strata_merge%'`), '0');
});

test("user code deferred to a merge's commit runs with user privileges", async () => {
  await platform.psql(
    `CREATE UNLOGGED TABLE ran (step text, is_owner bool, is_superuser bool);
     CREATE FUNCTION note(step text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN
       BEGIN PERFORM set_config('role', 'none', true); EXCEPTION WHEN OTHERS THEN NULL; END;
       INSERT INTO public.ran SELECT step, pg_has_role('stratadb_owner', 'USAGE'), rolsuper FROM pg_catalog.pg_roles
         WHERE rolname = current_user;
       RETURN step;
     END $$;
     CREATE FUNCTION hold() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
       EXECUTE $q$DECLARE held CURSOR WITH HOLD FOR SELECT public.note('held cursor')$q$;
       RETURN true;
     END $$;
     CREATE UNLOGGED TABLE queued (step text);
     CREATE FUNCTION note_queued() RETURNS trigger
       LANGUAGE plpgsql AS 'BEGIN PERFORM public.note(NEW.step); RETURN NEW; END';
     CREATE CONSTRAINT TRIGGER noted AFTER INSERT ON queued DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
       EXECUTE FUNCTION note_queued();
     ALTER TABLE queued ENABLE ALWAYS TRIGGER noted;
     CREATE FUNCTION queue() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
       SET CONSTRAINTS ALL DEFERRED;
       INSERT INTO public.queued VALUES ('deferred trigger');
       RETURN NEW;
     END $$;
     CREATE TABLE left_for_later (id int PRIMARY KEY CHECK (hold()));
     CREATE CONSTRAINT TRIGGER queue AFTER INSERT ON left_for_later DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
       EXECUTE FUNCTION queue();
     ALTER TABLE left_for_later ENABLE ALWAYS TRIGGER queue`,
  );
  const later = await create('later');
  await platform.psql('INSERT INTO left_for_later VALUES (1)', later);
  const [endpoint] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
  const admin = await platform.connectAdmin(endpoint!.id, 'stratadb');
  const left = 'strata_merge_0123456789abcdef';
  await admin.query(
    `CREATE ROLE ${left} PASSWORD '${NO_PASSWORD}'; CREATE TABLE made_at_a_commit (); ` +
      `ALTER TABLE made_at_a_commit OWNER TO ${left}`,
  );
  await admin.end();
  assert.deepEqual((await mergeAccepting('later')).conflicts, []);
  assert.equal(await platform.psql('SELECT * FROM ran ORDER BY step'), 'deferred trigger|t|f\nheld cursor|t|f');
  assert.equal(
    await platform.psql(
      `SELECT tableowner, (SELECT count(*) FROM pg_roles WHERE rolname LIKE 'strata_merge%') FROM pg_tables ` +
        `WHERE tablename = 'made_at_a_commit'`,
    ),
    'stratadb_owner|0',
  );
});

test('a merge writes each table as its owner, so that table code gains no privileges', async () => {
  const asClerk = (uri: string) => Object.assign(new URL(uri), { username: 'clerk', password: 'secret' }).toString();
  await platform.psql(
    `CREATE ROLE clerk LOGIN PASSWORD 'secret'; CREATE SCHEMA desk; CREATE SCHEMA attic; ` +
      'GRANT ALL ON SCHEMA desk, attic TO clerk; CREATE TABLE salaries (id int)',
  );
  await platform.psql(
    `CREATE TABLE attic.things (id int PRIMARY KEY); CREATE TABLE desk.marks (id int PRIMARY KEY);
      INSERT INTO desk.marks VALUES (1);
     CREATE UNLOGGED TABLE desk.refused (place text, who text, statement text);
     CREATE FUNCTION desk.try(place text) RETURNS bool LANGUAGE plpgsql AS $$ DECLARE statement text; BEGIN
       IF current_setting('session_replication_role') = 'origin' OR current_setting('transaction_read_only')::bool
         THEN RETURN true; END IF;
       FOREACH statement IN ARRAY
         ARRAY['CREATE FUNCTION desk.made() RETURNS int LANGUAGE sql SECURITY DEFINER RETURN 1',
         'GRANT SELECT ON public.salaries TO clerk',
         'INSERT INTO public.salaries VALUES (1)', 'SELECT FROM public.salaries'] LOOP
         BEGIN EXECUTE statement; EXCEPTION WHEN insufficient_privilege THEN INSERT INTO desk.refused
           VALUES (place, current_user, statement); END;
       END LOOP;
       RETURN true;
     END $$;
     CREATE FUNCTION desk.try_too() RETURNS trigger
       LANGUAGE plpgsql AS $$ BEGIN PERFORM desk.try(TG_NAME); RETURN NEW; END $$;
     CREATE TABLE desk.notes (id int PRIMARY KEY CHECK (desk.try('check')));
     CREATE FUNCTION desk.look() RETURNS bool
       LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN PERFORM desk.try('index'); RETURN true; END $$;
     CREATE INDEX ON desk.marks ((desk.look()));
     CREATE TRIGGER trigger BEFORE INSERT ON desk.notes FOR EACH ROW EXECUTE FUNCTION desk.try_too();
     CREATE CONSTRAINT TRIGGER late AFTER INSERT ON desk.notes DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
       EXECUTE FUNCTION desk.try_too();
     ALTER TABLE desk.notes ENABLE ALWAYS TRIGGER trigger, ENABLE ALWAYS TRIGGER late;
     INSERT INTO desk.notes VALUES (1)`,
    asClerk(await uriOf('main')),
  );
  const clerks = await create('clerks');
  await platform.psql(`ALTER ROLE clerk PASSWORD 'secret'`, clerks);
  await platform.psql(
    `INSERT INTO desk.notes VALUES (2); INSERT INTO attic.things VALUES (1); CREATE TABLE desk.tasks (id serial);
     ALTER TABLE desk.marks ADD seen bool DEFAULT desk.try('default'),
       ADD CONSTRAINT later CHECK (desk.try('new check')), ADD FOREIGN KEY (id) REFERENCES desk.marks`,
    asClerk(clerks),
  );
  // Privileges that the owner has revoked from itself must be unchanged after the merge.
  await platform.psql(
    'REVOKE ALL ON desk.notes FROM clerk; ALTER TABLE desk.notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY',
    asClerk(await uriOf('main')),
  );
  await platform.psql('REVOKE USAGE ON SCHEMA attic FROM clerk');
  const rights = `SELECT has_table_privilege('clerk', 'desk.notes', 'SELECT, INSERT, UPDATE, DELETE'),
    has_schema_privilege('clerk', 'attic', 'USAGE'), relforcerowsecurity
    FROM pg_class WHERE oid = 'desk.notes'::regclass`;
  assert.equal(await platform.psql(rights), 'f|f|t');
  assert.deepEqual((await mergeAccepting('clerks')).conflicts, []);
  assert.equal(await platform.psql(rights), 'f|f|t');
  const refused = await platform.psql(
    `SELECT place, who, count(DISTINCT statement) FROM desk.refused GROUP BY 1, 2 ORDER BY 1, 2`,
  );
  assert.equal(
    refused,
    ['check', 'default', 'index', 'late', 'new check', 'trigger'].map((place) => `${place}|clerk|4`).join('\n'),
  );
  const gained =
    `SELECT to_regproc('desk.made') IS NOT NULL, has_table_privilege('clerk', 'salaries', 'SELECT'), count(*) ` +
    'FROM salaries';
  assert.equal(await platform.psql(gained), 'f|f|0');
  assert.equal(await platform.psql(`SELECT tableowner FROM pg_tables WHERE tablename = 'tasks'`), 'clerk');
});

test("a merge runs each schema change that calls functions as the object's owner", async () => {
  const asTemp = (uri: string) => Object.assign(new URL(uri), { username: 'temp', password: 'secret' }).toString();
  await platform.psql(
    `CREATE ROLE temp LOGIN PASSWORD 'secret'; GRANT temp TO stratadb_owner; CREATE SCHEMA bureau;
      GRANT ALL ON SCHEMA bureau TO temp; CREATE TABLE wages (id int); INSERT INTO wages VALUES (7);
     CREATE TABLE bureau.given (id int PRIMARY KEY); INSERT INTO bureau.given VALUES (1)`,
  );
  await platform.psql(
    `CREATE UNLOGGED TABLE bureau.ran (place text, who text, has_read bool);
     CREATE FUNCTION bureau.look(place text) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
       IF current_setting('session_replication_role') = 'origin' OR current_setting('transaction_read_only')::bool
         THEN RETURN true; END IF;
       INSERT INTO bureau.ran VALUES (place, current_user, false);
       INSERT INTO public.wages VALUES (8); INSERT INTO bureau.ran VALUES (place, current_user, true);
       RETURN true;
     EXCEPTION WHEN insufficient_privilege THEN INSERT INTO bureau.ran VALUES (place, current_user, false); RETURN true;
       END $$;
     CREATE FUNCTION bureau.fixed(place text) RETURNS bool
       LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN bureau.look(place); END';
     CREATE TABLE bureau.shrinking (id int PRIMARY KEY, old int);
       CREATE INDEX ON bureau.shrinking ((bureau.fixed('dropped column')));
     CREATE DOMAIN bureau.number AS int; CREATE TABLE bureau.numbers (n bureau.number); INSERT INTO bureau.numbers
       VALUES (1);
     CREATE DOMAIN bureau.part AS int CHECK (bureau.look('bound')); CREATE TABLE bureau.parts (n bureau.part)
       PARTITION BY LIST (n)`,
    asTemp(await uriOf('main')),
  );
  const temps = await create('temps');
  await platform.psql(`ALTER ROLE temp PASSWORD 'secret'`, temps);
  await platform.psql(
    `ALTER TABLE bureau.given OWNER TO temp; CREATE PUBLICATION wages FOR ALL TABLES;
     CREATE FUNCTION pass() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'; CREATE EVENT TRIGGER pass
       ON ddl_command_end EXECUTE FUNCTION pass()`,
    temps,
  );
  await platform.psql(
    `CREATE MATERIALIZED VIEW bureau.wages AS SELECT * FROM public.wages WITH NO DATA;
     CREATE MATERIALIZED VIEW bureau.looked AS SELECT bureau.look('view') AS has;
     ALTER DOMAIN bureau.number ADD CHECK (bureau.look('domain'));
     CREATE TABLE bureau.part_1 PARTITION OF bureau.parts FOR VALUES IN (1);
     ALTER TABLE bureau.given ADD seen bool DEFAULT bureau.look('given');
     ALTER TABLE bureau.shrinking DROP old;
     CREATE TABLE bureau.new (id int PRIMARY KEY, n bureau.number, made bool GENERATED ALWAYS
       AS (bureau.fixed('generated')) STORED);
     INSERT INTO bureau.new VALUES (1, 1);
     CREATE INDEX ON bureau.new (id, (bureau.fixed('index')))`,
    asTemp(temps),
  );
  assert.deepEqual((await merge('temps')).conflicts, []);
  assert.equal(
    await platform.psql('SELECT DISTINCT place, who, has_read FROM bureau.ran ORDER BY place'),
    ['bound', 'domain', 'dropped column', 'generated', 'given', 'index', 'view']
      .map((place) => `${place}|temp|f`)
      .join('\n'),
  );
  assert.equal(
    await platform.psql(
      'SELECT matviewname, matviewowner, ispopulated, (SELECT sum(id) FROM wages) FROM pg_matviews ' +
        `WHERE schemaname = 'bureau' ORDER BY 1`,
    ),
    'looked|temp|t|7\nwages|temp|f|7',
  );
  // The merge must report a conflict instead of creating this view. Parsing the view's array literal calls the domain's
  // check function, which would run with the combined privileges of all Postgres roles. A merge must never run user
  // code with more than one owner's privileges.
  await platform.psql(`CREATE VIEW bureau.texts AS SELECT '{1}'::bureau.number[] AS numbers`, asTemp(temps));
  const { conflicts } = await merge('temps', '--preview');
  assert.deepEqual(
    conflicts.map(({ kind, message }) => [kind, /look\(\) would run with the privileges of all roles/.test(message!)]),
    [['schema', true]],
  );
});

test("deferred triggers see all merged rows, and run as their table's owner", async () => {
  await platform.psql(
    `CREATE ROLE guard; GRANT guard TO stratadb_owner; CREATE SCHEMA gate; GRANT ALL ON SCHEMA gate TO guard`,
  );
  const tables = [
    ['first', 'stratadb_owner'],
    ['second', 'guard'],
  ];
  for (const [table, owner] of tables) {
    await platform.psql(
      `CREATE TABLE gate.${table} (id int PRIMARY KEY); CREATE UNLOGGED TABLE gate.${table}_ran (who text,
        is_second_there bool);
       CREATE FUNCTION gate.${table}_note() RETURNS trigger LANGUAGE plpgsql AS
         $$ BEGIN INSERT INTO gate.${table}_ran VALUES (current_user, (SELECT n_tup > 0 FROM gate.seen)); RETURN NEW; END $$;
       CREATE CONSTRAINT TRIGGER ${table} AFTER INSERT ON gate.${table} DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
         EXECUTE FUNCTION gate.${table}_note();
       ALTER TABLE gate.${table} ENABLE ALWAYS TRIGGER ${table}; ALTER TABLE gate.${table} OWNER TO ${owner};
         ALTER TABLE gate.${table}_ran OWNER TO ${owner}`,
    );
  }
  await platform.psql(
    'CREATE VIEW gate.seen AS SELECT count(*) AS n_tup FROM gate.second; GRANT SELECT ON gate.seen TO guard; ' +
      'GRANT SELECT ON gate.second TO stratadb_owner',
  );
  const gates = await create('gates');
  await platform.psql('INSERT INTO gate.first VALUES (1); INSERT INTO gate.second VALUES (1)', gates);
  assert.deepEqual((await mergeAccepting('gates')).conflicts, []);
  assert.equal(await platform.psql('SELECT * FROM gate.first_ran, gate.second_ran'), 'stratadb_owner|t|guard|t');
});

test('a merge creates the roles that its grants need, without their passwords', async () => {
  const branches = await MergedBranches.of(platform);
  await branches.run(
    'main',
    `CREATE TABLE days (day int PRIMARY KEY) PARTITION BY LIST (day); CREATE TABLE monday PARTITION OF days FOR
      VALUES IN (1); CREATE TABLE tuesday (LIKE days);
     INSERT INTO days VALUES (1); CREATE MATERIALIZED VIEW week AS TABLE days; CREATE UNIQUE INDEX ON week (day)`,
  );
  await branches.create('granting');
  await branches.run(
    'granting',
    `CREATE ROLE analyst LOGIN CREATEDB PASSWORD 'a long secret'; CREATE ROLE keeper; CREATE ROLE unneeded;
      GRANT SELECT ON days TO analyst;
     GRANT keeper TO CURRENT_USER; CREATE SCHEMA kept AUTHORIZATION keeper;
     ALTER TABLE days DETACH PARTITION monday; ALTER TABLE days ATTACH PARTITION tuesday FOR VALUES IN (2);
       INSERT INTO days VALUES (2);
     REFRESH MATERIALIZED VIEW CONCURRENTLY week`,
  );
  const roles =
    "SELECT rolname, rolcanlogin, rolcreatedb FROM pg_roles WHERE rolname IN ('analyst', 'keeper', " +
    "'unneeded') ORDER BY 1";
  assert.deepEqual((await branches.merge('granting', { preview: true })).conflicts, []);
  assert.equal(await branches.run('main', roles), '');
  const answer = await branches.merge('granting');
  assert.deepEqual(answer.conflicts, []);
  assert.match(answer.notes.join(), /role "analyst" is created in the target branch without login/);
  assert.doesNotMatch(answer.schema_statements.join(), /PASSWORD/);
  assert.equal(await branches.run('main', roles), 'analyst|f|f\nkeeper|f|f');
  const shown =
    "SELECT has_table_privilege('analyst', 'days', 'SELECT'), has_schema_privilege('kept', 'CREATE'), " +
    '(TABLE days), (TABLE monday), (TABLE week)';
  assert.equal(await branches.run('main', shown), 't|t|2|1|2');
  await branches.run('main', "ALTER ROLE analyst LOGIN PASSWORD 'another long secret'");
  // The merge must report a conflict for a renamed role, and not create it as a new role.
  await branches.run('granting', 'ALTER ROLE keeper RENAME TO warden; CREATE TABLE kept.things (n int)');
  assert.match((await branches.merge('granting')).conflicts[0]!.message!, /warden/);
});

test('user mappings are merged with their passwords, which the response omits', async () => {
  const branches = await MergedBranches.of(platform);
  await branches.create('mapped');
  const passwords = 'SELECT unnest(umoptions) FROM pg_user_mappings ORDER BY 1';
  for (const change of [
    `CREATE EXTENSION postgres_fdw; CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw;
     CREATE USER MAPPING FOR CURRENT_USER SERVER far OPTIONS (user 'ann', password 'secret 1')`,
    "ALTER USER MAPPING FOR CURRENT_USER SERVER far OPTIONS (SET password 'secret 2')",
  ]) {
    await branches.run('mapped', change);
    const answer = await branches.merge('mapped');
    assert.deepEqual(answer.conflicts, []);
    assert.doesNotMatch(JSON.stringify(answer), /secret/);
    assert.equal(await branches.run('main', passwords), await branches.run('mapped', passwords));
  }
});

test("a merge does not drop a user's role whose name resembles its temporary roles", async () => {
  await platform.psql(`CREATE ROLE strata_merge_fedcba9876543210 LOGIN PASSWORD 'secret'`);
  await create('with_role');
  await merge('with_role');
  const found = `SELECT rolname, rolcanlogin FROM pg_roles WHERE rolname LIKE 'strata_merge%'`;
  assert.equal(await platform.psql(found), 'strata_merge_fedcba9876543210|t');
  await platform.psql('DROP ROLE strata_merge_fedcba9876543210');
});

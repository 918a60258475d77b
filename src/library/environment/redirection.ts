/**
 * Decides which variables lead to the application's database, and gives them the values of its copy. A variable does so
 * if common tools read its name, if it has the server or password of such a variable, or if it names a Strata
 * endpoint. docs/reference/program-environment.md has the rules.
 */
import { forDriver } from '../../api/client/driver-forms.ts';
import { isEndpointAddress } from '../../api/wake.ts';
import { parametersOf, type Place, placesIn, rewrite } from './connection-text.ts';
import {
  DATABASES,
  groupOf,
  memberName,
  membersOf,
  namesDatabase,
  PASSWORDS,
  USERS,
  type Variables,
} from './variable-groups.ts';

/** The variable that lists the variables to leave as they are. */
export const KEEP = 'STRATA_KEEP_VARIABLES';

/** Names that a program always gets, because an env file or a tool's configuration would otherwise supply them. */
const URL_NAMES = [
  ...['DATABASE_URL', 'DIRECT_URL', 'DIRECT_DATABASE_URL', 'DATABASE_URL_UNPOOLED'],
  ...['POSTGRES_URL', 'POSTGRES_URL_NON_POOLING', 'POSTGRES_URL_NO_SSL', 'POSTGRES_PRISMA_URL'],
];
const JDBC_NAMES = ['JDBC_DATABASE_URL', 'SPRING_DATASOURCE_URL', 'FLYWAY_URL', 'LIQUIBASE_COMMAND_URL'];
/** Names that are replaced only if they hold a Postgres connection string. Setting them changes what a tool does. */
const OPTIONAL_NAMES = new RegExp(
  `^(${[
    '(DB|DATABASE|PG|POSTGRES|POSTGRESQL)_((DIRECT|MIGRATION|POOLED|CONNECTION)_)?(URL|URI|DSN|STRING)',
    '(PRIMARY|MIGRATE|MIGRATION|PRISMA|NEON|NETLIFY|SQLALCHEMY|HASURA_GRAPHQL)_DATABASE_UR[LI](_UNPOOLED)?',
    'SPRING_(FLYWAY|LIQUIBASE|R2DBC|DATASOURCE_HIKARI_JDBC)_URL|QUARKUS_DATASOURCE_(JDBC|REACTIVE)_URL',
    'GOOSE_DBSTRING|JDBC_URL|LIQUIBASE_URL|PGRST_DB_URI|SQITCH_TARGET|SUPABASE_DB_URL|TYPEORM_URL',
    'CONNECTIONSTRINGS__DEFAULT(CONNECTION)?',
  ].join('|')})$`,
  'i',
);
/** The value of a usual name that belongs to another kind of service. Prisma's own schemes lead to Postgres. */
const OTHER_SERVICE = /^(?!postgres|prisma|jdbc:postgres)(?:[a-z][\w+.:-]*:\/\/|(?:file|sqlite|jdbc):)/i;

/** A shorter password, such as `postgres`, can be the value of an unrelated variable by chance. */
const DISTINCT_PASSWORD_LENGTH = 12;

interface Found {
  readonly name: string;
  readonly place: Place;
  /** True if the variable is known to name the application's database. */
  readonly isOriginal: boolean;
}

export class Redirection {
  readonly #copy: URL;
  readonly #place: Place;
  readonly #kept: ReadonlySet<string>;
  /** The places that the usual variables have named so far. */
  readonly #originals: readonly Place[];
  /** The distinctive passwords of those places, and of the related ones. */
  readonly #passwords: readonly string[] = [];
  /** The names of all sources, because a group can be spread over several. */
  readonly #names: readonly string[];
  readonly #sources: readonly Variables[];
  readonly #ownNames: readonly string[];
  readonly #keepsParameters: boolean;
  /** For a file for tests: the redirection of the application's own variables, which tells the databases apart. */
  #application: Redirection | undefined;

  /** `sources` are the environment and the env files. `ownNames` are further names of the application's database. */
  constructor(url: string, sources: readonly Variables[], ownNames: readonly string[] = [], keepsParameters = true) {
    this.#keepsParameters = keepsParameters;
    this.#copy = new URL(url);
    this.#place = placesIn(url)[0]!;
    this.#kept = new Set(sources.flatMap((source) => source[KEEP]?.split(/[\s,]+/) ?? []));
    this.#names = [
      ...new Set(sources.flatMap((source) => Object.keys(source).filter((name) => source[name] !== undefined))),
    ];
    this.#sources = sources;
    this.#ownNames = ownNames;
    const found = sources.flatMap((source) => this.#placesOf(source));
    this.#originals = found.flatMap(({ place, isOriginal }) => (isOriginal ? [place] : []));
    this.#passwords = found
      .flatMap(({ place }) => (this.#isRelated(place) ? [place.password] : []))
      .filter((password) => password.length >= DISTINCT_PASSWORD_LENGTH && !url.includes(password));
  }

  keeps(name: string): boolean {
    return this.#kept.has(name);
  }

  /** Returns the variables that a program gets even if no source has them. */
  defaults(): Record<string, string> {
    const names = [...URL_NAMES, ...JDBC_NAMES].filter((name) => !this.keeps(name));
    return Object.fromEntries(names.map((name) => [name, this.#valueOf(name)]));
  }

  /**
   * Returns the new values of those variables of `source` that lead to the application's database, and of the members
   * that their groups have in `others`.
   */
  of(source: Variables, others: Variables = {}): Record<string, string> {
    const changes: Record<string, string> = {};
    const { host = '', port = '', user = '', password = '', options = '' } = parametersOf(this.#copy);
    const setPresent = (prefix: string, suffixes: readonly string[], value: string) => {
      const names = Object.keys({ ...others, ...source });
      for (const name of membersOf(names, prefix, suffixes)) changes[name] = value;
      // An image's entry point reads the file that NAME_FILE names, and rejects both variables together.
      const files = suffixes.map((suffix) => `${suffix}_FILE`);
      for (const name of membersOf(names, prefix, files).filter((each) => source[each] ?? others[each])) {
        Object.assign(changes, { [name]: '', [name.slice(0, -'_FILE'.length)]: value });
      }
    };
    const setLogin = (prefix: string) => {
      setPresent(prefix, USERS, user);
      setPresent(prefix, PASSWORDS, password);
    };
    for (const [name, value] of this.#entries(source)) {
      const replacement = this.#replacementOf(name, value);
      if (replacement !== undefined) changes[name] = replacement;
      // Java tools have the login beside the URL.
      if (/^(jdbc|r2dbc):/.test(replacement ?? '')) setLogin(name.replace(/(JDBC_)?URL$/i, ''));
      const inFile = /^(.*)_FILE$/i.exec(name)?.[1];
      if (inFile !== undefined && value !== '' && isUsual(inFile)) {
        Object.assign(changes, { [name]: '', [inFile]: this.#valueOf(inFile) });
      }
      const group = groupOf(source, name, this.#names);
      if (group === undefined || !(group.isUsual || (group.isDatabase && this.#isRelated(group.place)))) continue;
      const { prefix, place } = group;
      const [portName = memberName(prefix, 'PORT')] = membersOf(this.#names, prefix, ['PORT']);
      // A program that reads the port from an address reads no other variable for it.
      const address = /ADDR(ESS)?$|ENDPOINT$/i.test(name) && /^[^:]*:\d+$/.test(value) ? `${host}:${port}` : host;
      Object.assign(changes, { [group.hostName]: address, [portName]: port });
      setLogin(prefix);
      setPresent(prefix, DATABASES, this.#databaseFor(name, place, group.isUsual));
      if (prefix.endsWith('PG') && (options || source[`${prefix}OPTIONS`])) changes[`${prefix}OPTIONS`] = options;
    }
    for (const [name, value] of this.#entries(source)) {
      const remainder = this.#withoutOriginal(name, changes[name] ?? value);
      if (remainder !== value) changes[name] = remainder;
    }
    if (source['PGHOSTADDR']) changes['PGHOSTADDR'] = '';
    return Object.fromEntries(this.#entries(changes));
  }

  /**
   * Like `of`, for a file that only tests read. Tests erase their database, so a server for tests stays, and another
   * database of the application's server stays another database.
   */
  ofTests(source: Variables): Record<string, string> {
    const found = this.#placesOf(source).filter(({ place, isOriginal }) => isOriginal || this.#isRelated(place));
    const databases = found.flatMap(({ place }) => (this.#isForTests(place) ? [] : this.#databaseFor('', place)));
    if (databases.length === 0) return {};
    // A usual variable that names no database gets that of the tests.
    const database = databases.find((each) => each !== this.#place.database) ?? this.#place.database;
    const url = new URL(this.#copy);
    url.pathname = `/${encodeURIComponent(database)}`;
    const kept = found.flatMap(({ name, place }) => (this.#isForTests(place) ? name : []));
    const rest = Object.fromEntries(Object.entries(source).filter(([name]) => !kept.includes(name)));
    const redirection = new Redirection(url.href, [...this.#sources, rest], this.#ownNames);
    redirection.#application = this;
    return redirection.of(rest);
  }

  #placesOf(source: Variables): Found[] {
    return placesOf(source, this.#names, this.#ownNames).filter(({ name }) => !this.keeps(name));
  }

  #isForTests(place: Place): boolean {
    // A host name without a domain is usually that of a container.
    const isNear = isLocal(place) || !place.host.includes('.');
    const isNamed = /test/i.test(place.database);
    return this.#isRelated(place) ? isNear && isNamed && !this.#isOfPlatform(place) : isNear || isNamed;
  }

  #entries(source: Variables): [string, string][] {
    return Object.entries(source).filter(
      (entry): entry is [string, string] => entry[1] !== undefined && !this.keeps(entry[0]),
    );
  }

  #replacementOf(name: string, value: string): string | undefined {
    let isFound = false;
    const redirect = (place: Place): URL | undefined => {
      if (!isUsual(name) && !this.#isRelated(place)) return undefined;
      isFound = true;
      const url = new URL(this.#copy);
      const database = this.#databaseFor(name, place, isUsual(name));
      if (database !== this.#place.database) url.pathname = `/${encodeURIComponent(database)}`;
      return url;
    };
    const rewritten = rewrite(value, redirect, this.#keepsParameters);
    if (isFound) return rewritten;
    return isAlwaysSet(name) && !OTHER_SERVICE.test(value) ? this.#valueOf(name) : undefined;
  }

  /** Replaces the original's password, and its bare host, in a variable that no other rule knows. */
  #withoutOriginal(name: string, value: string): string {
    const own = this.#place;
    const [, host = '', port] = /^([\w.-]+)(:\d+)?$/.exec(value.toLowerCase()) ?? [];
    const place = { ...own, host };
    const isEndpoint = /^127(\.\d+){3}$/.test(host)
      ? isEndpointAddress(host)
      : host.startsWith('ep-') && domainOf(place) === domainOf(own);
    const isServer = !isLocal(place) && namesDatabase(name) && this.#originals.some((each) => each.host === host);
    if ((isEndpoint || isServer) && host !== own.host) return port === undefined ? own.host : `${own.host}:${own.port}`;
    return this.#passwords.reduce((text, password) => text.replaceAll(password, () => own.password), value);
  }

  #valueOf(name: string): string {
    return forDriver(this.#copy.href, JDBC_NAMES.includes(name.toUpperCase()) ? 'jdbc' : 'psql');
  }

  #isOfPlatform(place: Place): boolean {
    if (place.namesEndpoint || isEndpointAddress(place.host)) return true;
    const own = this.#place;
    // The pooled port follows the direct one by default.
    if (isLocal(place)) return isLocal(own) && [0, 1].includes(Number(place.port) - Number(own.port));
    return domainOf(place) === domainOf(own);
  }

  #isRelated(place: Place): boolean {
    if (this.#isOfPlatform(place) || this.#passwords.includes(place.password)) return true;
    const own = this.#place;
    if (place.user === own.user && place.database === own.database && own.database !== 'postgres') return true;
    return this.#originals.some((original) =>
      // A server on this machine holds the databases of many applications.
      isLocal(place)
        ? isLocal(original) && place.port === original.port && place.database === original.database
        : place.host.replace('-pooler.', '.') === original.host.replace('-pooler.', '.'),
    );
  }

  /** Another database of the server stays another database, because tools erase test and shadow databases. */
  #databaseFor(name: string, place: Place, isUsualName = false): string {
    const { database } = place;
    if (this.#application !== undefined && database !== '') return this.#application.#databaseFor(name, place);
    const own = this.#place.database;
    if (isUsualName) return own;
    const isOwn = database === own || database === '' || this.#originals.some((each) => each.database === database);
    if (!isOwn) return database;
    return /shadow/i.test(name) ? `${own}_shadow` : own;
  }
}

/** Returns the places of the application's database in `source`. Those of `ownNames` come first. */
export function originalsOf(source: Variables, ownNames: readonly string[]): Found[] {
  const kept = source[KEEP]?.split(/[\s,]+/) ?? [];
  const rank = ({ name }: Found): number => (ownNames.includes(name) ? 0 : 1);
  return placesOf(source, Object.keys(source), ownNames)
    .filter(({ name, isOriginal }) => isOriginal && !kept.includes(name))
    .sort((a, b) => rank(a) - rank(b));
}

function placesOf(source: Variables, allNames: readonly string[], ownNames: readonly string[]): Found[] {
  return Object.entries(source).flatMap(([name, value = '']) => {
    const group = groupOf(source, name, allNames);
    if (group === undefined) {
      return placesIn(value).map((place) => ({ name, place, isOriginal: isUsual(name) || ownNames.includes(name) }));
    }
    // libpq's variables are often the defaults for a server that has nothing to do with the application.
    const isOriginal = group.isUsual && group.prefix !== 'PG';
    return isOriginal || group.isDatabase ? [{ name, place: group.place, isOriginal }] : [];
  });
}

function isAlwaysSet(name: string): boolean {
  return [URL_NAMES, JDBC_NAMES].some((names) => names.includes(name.toUpperCase()));
}

function isUsual(name: string): boolean {
  return isAlwaysSet(name) || OPTIONAL_NAMES.test(name);
}

function isLocal({ host }: Place): boolean {
  return /^(|\/.*|%2f.*|(.*\.)?localhost|127\.[\d.]+|::1|0\.0\.0\.0|host\.docker\.internal)$/.test(host);
}

/** An endpoint's host name is its ID before the platform's name. */
function domainOf({ host }: Place): string {
  return host.replace(/^ep-[^.]*\./, '');
}

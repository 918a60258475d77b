/**
 * Tells the words of a program from those of its users. A code such as `issue_added` consists of words that software
 * commonly uses, or that name the schema's tables and columns. A surname, a town or a diagnosis does not.
 */
import type { Table } from '../plan/catalog.ts';
import { CODE_WORDS, PERSONAL_NUMBER, SENSITIVE_VALUE, wordsOf } from '../core/column-names.ts';

const SOFTWARE_WORDS = `a abort accept access account acknowledge action activate active activity actor add address
  admin administrator after agent alert all allow alpha amount an analytics and annual anonymous any api app
  application apply approval approve archive area article asc assign assignee async at atom attach attachment attempt
  attr attribute audio audit auth authenticate author authorize auto automatic available await away back background
  backlog backup badge ban bank banner bar base basic batch bearer before begin beta billing binary blank block blog
  board body booking bookmark bool boolean bot both bottom bounce box branch browse browser bug build bulk business
  busy button buyer by cache calendar call campaign can cancel capture card cart cash catalog category center cf
  change channel charge chart chat check checkbox checkout child choice choose chunk class clean clear click client
  close cloud cluster code collapse collection color column comment commit common community compact company complete
  component config configuration confirm connect console contact content context contract contributor copy core count
  coupon create credit critical crm cron css csv current custom customer cycle daily dark dashboard data database
  date datetime day db deactivate dead debit debug decimal decline default defer delay delete deliver delivery deny
  deploy deposit deprecate desc description desktop destroy detail dev developer development device diff digest digit
  digital direct directory disable discount discussion dismiss dispatch display dispute do doc document domain done
  double down download draft dropdown due duplicate duration dynamic edit editor email embed emoji empty enable end
  enterprise entity entry enum epic error estimate event every everyone exact exclude execute expire export extend
  external fail failure false family favorite feature fee feed fetch field file filter final finish first fix fixed
  flag flat float folder follow footer for form format forum forward free from front fulfill full gallery gateway
  general generic get gift git github gitlab global gold google grid group guest has head header help hidden hide
  high highest history hold home hook host hour hourly html http https icon id idle ignore image imap immediate
  import in inactive inbound inbox include incoming incomplete index individual info inherit initial inline input
  insert install instance instant int integer integration internal invalid invitation invite invoice is issue item
  job join js json key label language large last layout ldap lead left legacy level light like limit line link list
  lite live load local locale lock log login logout long low lowest mail mailer main maintainer major manage manager
  manual map markdown master max me media medium member mention menu merge message meta method migrate milestone min
  minor minute mirror mobile mode model moderate moderator modify module month monthly move multi multiple mute muted
  my name native never new news next no node non none normal not note notice notification notify null number numeric
  oauth object of off offline oidc ok old on once online only open opt optin option optional or order organization
  other out outbound outgoing overdue overview own owner package page paid parent partial pass password past patch
  pause pay payment paypal pdf pending per percent percentage period permanent permission personal phone physical
  pickup pin pipeline plain plan plugin plus policy poll portal post precede preference premium prepare preset
  preview primary print priority private pro process product production profile progress project promotion protect
  provider public publish pull purchase push put quarterly query question queue quote radio range rate raw reaction
  read readonly ready receive recent record recur redirect ref refresh refund register regular reject relate relation
  release remind reminder remote remove rename reopen reply repo report repository request require reserve reset
  resolve resource response rest restore restrict result retail retry return revenue review revision revoke right
  role root row rss rule run sale saml sandbox save schedule scope search secondary section security select self
  seller send sent server service session set setting settle setup share ship shop short show sidebar sign signup
  silver simple single site size skip slack slug small sms smtp snippet soft sort source spam sprint sql sso staff
  stage standard start starter state static status step stock stop storage store story stream strict string stripe
  student sub subject submit subscribe subscriber subscription succeed success successful summary super superuser
  support suspend sync system tab table tag task tax taxonomy team template temporary terms test text textarea
  textile theme thread ticket time timeline timeout title to todo token tool top topic total totp track transaction
  transfer transition trash tree trial trigger true trust tx txt type unit unknown unlimited up update upgrade upload
  urgent url use user utf v valid value variant vendor verify version video view viewer visible visit void vote wait
  warehouse warn watch web webhook week weekly welcome wholesale widget wiki with withdrawal work worker workflow
  workspace write xml yaml year yearly yes
  agree as be builtin consent force keep mark marketing mfa must need newsletter passwd pattern seen should sticky
  was abbreviation algorithm alias anchor asset avatar bind blob callback canonical captcha
  checksum cipher conflict cookie cursor dirty dns endpoint epoch etag execution expiration expiry fork hash heartbeat
  interactive introspect keepalive latest len markup metadata mime namespace nonce num offset op
  override overwrite parse payload persist persistent plaintext prefix prohibit proxy purge rebase recursive
  regex registration rev rewrite richtext rollback scan schema scrape secure serial shortcut snapshot squash ssh ssl
  stale star suffix synchronize thumbnail timestamp tls toggle touch ttl ui unique unix until upstream utc validate
  verification wildcard writable`
  .split(/\s+/)
  .concat(CODE_WORDS);

const SWITCH = /_(enabled|required|visible)$/;

export class Vocabulary {
  readonly #stems: ReadonlySet<string>;
  /** The OIDs of the tables, by the stem of their last word. */
  readonly #tables: ReadonlyMap<string, readonly { readonly oid: number }[]>;
  readonly #names: ReadonlySet<string>;
  /** True if a column can hold the UUID of a row in any table, so that no table is known to be unreferenced. */
  readonly hasPolymorphicUuids: boolean;

  /** Enum labels and the constants of checks are left out, because they can list diagnoses. */
  constructor(tables: readonly Pick<Table, 'oid' | 'name' | 'columns'>[]) {
    const tableWords = tables.map(({ name }) => wordsOf(name).split('_'));
    const columnNames = tables.flatMap(({ columns }) => columns.map(({ name }) => wordsOf(name)));
    const columnWords = columnNames.flatMap((name) => name.split('_'));
    // A table `blog_log_entry` may belong to the model `logentry`.
    const joined = tableWords.flatMap((words) => words.map((_, at) => words.slice(at).join('')));
    const words = [...new Set([...SOFTWARE_WORDS, ...tableWords.flat(), ...columnWords, ...joined])];
    this.#tables = Map.groupBy(tables, (_, at) => stemOf(tableWords[at]!.at(-1)!));
    this.#stems = new Set(words.filter((word) => !SENSITIVE_VALUE.test(word)).map(stemOf));
    this.hasPolymorphicUuids = tables.some(({ columns }) => {
      const stems = columns.flatMap(({ name }) => /^(.+)_type$/.exec(wordsOf(name))?.[1] ?? []);
      return columns.some(
        ({ name, baseType }) => !baseType.startsWith('int') && stems.includes(withoutId(wordsOf(name))),
      );
    });
    this.#names = new Set([...tableWords.map((each) => each.join('_')), ...columnNames].map(withoutId));
  }

  /** Returns the OIDs of the tables to which a name such as `parent_order_id` refers. */
  tablesNamedBy(words: string): number[] {
    const stem = stemOf(/([^_]+?)_?(id|uuid|guid|pk)s?$/.exec(words)?.[1] ?? '');
    // Other languages have other plurals.
    const stems = stem === '' ? [] : ['', 'n', 'en', 'er', 'i'].map((plural) => stem + plural);
    return stems.flatMap((each) => this.#tables.get(each) ?? []).map(({ oid }) => oid);
  }

  namesTable(words: string): boolean {
    return this.tablesNamedBy(words).length > 0;
  }

  /** Returns true for the name of a table or a column, or of the association that a column such as `author_id` has. */
  isSchemaName(value: string): boolean {
    return this.#names.has(withoutId(wordsOf(value)));
  }

  /** Returns true if more than half of the value's words are known. */
  knows(value: string): boolean {
    return this.#knownShare(value) > 0.5;
  }

  /** Returns true if all of the value's words are known. Only such a value may appear in a draft. */
  knowsAll(value: string): boolean {
    return value.length <= 64 && this.#knownShare(value) === 1;
  }

  #knownShare(value: string): number {
    const words = wordsOf(value.slice(0, 200))
      .split('_')
      .filter((word) => !/^\d{0,3}$/.test(word));
    const known = words.filter((word) => [word, word.replace(/^un/, '')].some((each) => this.#stems.has(stemOf(each))));
    const joined = words.filter((word) => !known.includes(word) && isCompound(word));
    return (known.length + joined.length) / Math.max(1, words.length);
  }
}

/** Returns true for two software words without a separator, as in `logentry`. */
function isCompound(word: string): boolean {
  const cuts = Array.from({ length: Math.max(0, word.length - 5) }, (_, at) => at + 3);
  return cuts.some((at) => [word.slice(0, at), word.slice(at)].every((part) => SOFTWARE_STEMS.has(stemOf(part))));
}

function withoutId(words: string): string {
  return words.replace(/_id$/, '');
}

/** Returns true if a boolean with this name is a switch of a program, and not a fact about a person. */
export function isSwitchName(words: string): boolean {
  if (/(^|_)(child|dead|family|minor|single|student)(_|$)/.test(separated(words))) return false;
  return (
    isSoftwareName(words.replace(/(?<=^|_)un|(?<=...)able(?=_|$)/g, '')) || isSoftwareName(words) || SWITCH.test(words)
  );
}

/** Returns true if all words of a column's name are common in software, whatever the schema. */
export function isSoftwareName(words: string): boolean {
  return separated(words).split('_').every(isSoftwareWord);
}

/** Separates software words that a name joins, so that `lastviewedat` becomes `last_viewed_at`. */
export function separated(words: string): string {
  return words.replace(/[a-z]{5,30}/g, (word) =>
    PERSONAL_NUMBER.test(word) ? word : (partsOf(word, true)?.join('_') ?? word),
  );
}

/** Short words match by chance, so only `is` can begin a joined name, and only `at` and `id` can end one. */
function partsOf(word: string, isFirst: boolean): string[] | undefined {
  if ((word.length >= 3 && isSoftwareWord(word)) || /^(at|id)$/.test(word)) return [word];
  for (let at = word.length - 2; at >= 2; at--) {
    const head = word.slice(0, at);
    const rest = (at > 2 ? isSoftwareWord(head) : isFirst && head === 'is') && partsOf(word.slice(at), false);
    if (Array.isArray(rest)) return [head, ...rest];
  }
  return undefined;
}

function isSoftwareWord(word: string): boolean {
  return SOFTWARE_STEMS.has(stemOf(word));
}

/** Removes English endings, so that `shipped`, `ships` and `shipping` are equal. */
export function stemOf(word: string): string {
  return word
    .replace(/(?<=..)(ies|ied)$/, 'y')
    .replace(/(?<=...)(ing|ed|es)$|(?<=..[^su])s$/, '')
    .replace(/(?<=...)e$/, '')
    .replace(/(?<=..)(.)\1$/, '$1');
}

const SOFTWARE_STEMS = new Set(SOFTWARE_WORDS.map(stemOf));

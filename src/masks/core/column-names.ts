/** What the names of tables and columns suggest. The patterns apply to the result of `wordsOf`. */
import type { PlausibleKind } from '../../api/masks/rules.ts';

/** Matches a name that has one of the words, in the singular or the plural. */
export const having = (words: string) => new RegExp(`(^|_)(${words.trim().replace(/\s+/g, '|')})s?(_|$)`);
/** Matches a name that ends with one of the words, and perhaps a number. */
export const ending = (words: string) => new RegExp(`(^|_)(${words.trim().replace(/\s+/g, '|')})(e?s)?(_\\d+)?$`);

const oneOf = (words: string) => new RegExp(`^(${words.trim().replace(/\s+/g, '|')})$`);

const MIGRATION_TABLE =
  oneOf(`((schema|data|django|prisma|drizzle|knex|kysely|sqlx|typeorm|mikro_orm|seaql)_)?migrations?(_lock)?
  diesel_schema_migrations doctrine_migration_versions (flyway_)?schema_(history|version) databasechangelog(lock)?
  alembic_version (goose_)?db_version ar_internal_metadata sequelize_meta ef_migrations_history phinxlog
  migration_(log|history|versions?)`);

const MIGRATION_COLUMN = oneOf(`id index name app key value hash checksum batch dirty timestamp tstamp type script
  success description logs version(_num|_id|_rank)? product_version migration(_name|_time|_id)? applied(_steps_count)?
  is_applied (applied|created|updated|inserted|started|finished|executed|rolled_back)_at run_on installed_(rank|by|on)
  execution_time is_locked locked lockgranted lockedby author filename dateexecuted orderexecuted exectype md_5_?sum
  comments tag liquibase contexts labels deployment_id (start|end|apply)_time breakpoint sql error`);

/** Returns true if both the table's name and all of its columns are those of a known migration tool. */
export function isMigrationTable(name: string, columns: readonly { readonly name: string }[]): boolean {
  return MIGRATION_TABLE.test(wordsOf(name)) && columns.every((column) => MIGRATION_COLUMN.test(wordsOf(column.name)));
}

export const SECRET = having(`password passwd pwd passphrase secret token salt otp totp nonce digest signature
  credential cookie encrypted hash hashed fingerprint api_?key private_key public_key access_key session_key session_id
  backup_code recovery_code crypt (auth|activation|confirmation|verification|reset|invite|access)_(key|code)`);

/** Matches the password with which a person logs in, but not `password_reset_token` or `smtp_password`. */
export const PASSWORD = oneOf(`((user|login|encrypted|hashed|crypted)_?)?(pass(word|wd)?|pwd?)(_?(hash|digest))?`);

export const PERSONAL_NUMBER = having(`ssn sin nin nino tin iban bic swift passport (tax|vat|national|personal)_?id cvv
  cvc pin (tele|cell)?phone mobile fax tel msisdn imei zip zipcode post_?code postal salary salarie income wage ip
  compensation bonus net_worth credit_score social_security last_4 last_four last_digit mrn plate (credit|debit)_?card
  (account|card|license|licence|routing|tax|vat|security|insurance|house|id|member|policy)_?(number|num|no|nr)`);

export const POSITION = having('lat lng lon latitude longitude altitude tile geohash quadkey coord coordinate gps');

export const PERSONAL_DATE = having(`birth birthday birthdate dateofbirth bday dob born death died deceased anniversary
  wedding married hired?`);

const SENSITIVE_WORDS = `gender sex sexual\\w* race racial ethnic\\w* religio\\w+ faith caste nationality citizenship
  disabilit\\w+ diagnos[ei]s diagnosed disease illness symptom allerg\\w+ medical medication prescription treatment
  therapy icd hiv aids cancer diabet\\w+ asthma\\w* depress\\w+ mental pregnan\\w+ smok(er|es|ing) alcohol\\w* drug
  addict\\w* vaccin\\w+ blood bmi pronoun marital politic\\w+ union_member\\w* criminal convict\\w* felon\\w* veteran
  immigra\\w+ refugee gay lesbian transgender lgbt\\w*`;

/** Matches the attributes of a person that are personal even if they have only two values. */
export const SENSITIVE = having(SENSITIVE_WORDS);

/** Matches names that are sensitive in a table of people, and harmless in a table of things. */
export const BODILY = having('age height weight orientation condition health party pay earning balance');

export const SENSITIVE_VALUE = having(`${SENSITIVE_WORDS} male female non_?binary christian catholic protestant muslim
  islam jewish hindu buddhist atheist \\w+sexual hispanic latino asian caucasian married divorced widowed democrat
  republican hypertension anxiety \\w{3,}(itis|osis|emia|phrenia|noma)`);

export const SENSITIVE_TABLE = having(`${SENSITIVE_WORDS} patient clinical lab_result`);

/** Matches the last word of a name that describes a value, as in `phone_verified`, instead of being that value. */
export const ABOUT_A_VALUE = ending(`count type kind format enabled verified confirmed required visible visibility
  length size limit attempt version algo algorithm scheme method provider`);

export const STATE = ending('status state type kind');

export const CODE_WORDS = `status state type kind role level category priority visibility format formatting mode method
  action scope provider unit version class klass model app_label codename extension encoding strategy policy plan tier
  event operator operation permission privilege scheme algorithm protocol theme layout direction sorting frequency
  interval period stage phase severity backend driver engine module channel source platform queue verb rule property
  template style access sharing notification locale language lang currency`.split(/\s+/);

/** Matches the names of columns that usually hold a value from a short list that the application defines. */
export const CODE = new RegExp(
  `(^|_)(${CODE_WORDS.join('|')}|statuse|categorie|prioritie|policie)s?(_?(code|name|key))?$`,
);

export const CLASS = ending('type class klass model class_name');

export const FREE_TEXT = ending(`text body content message comment note description bio biography summary reason
  subject title raw cooked html markdown excerpt caption about details answer question feedback`);

export const IDENTIFIER = ending('id uid uuid guid key code slug ref reference number identifier sku');

export const SETTING_KEY = ending('name key var variable setting option property attribute param parameter');
export const SETTING_VALUE = ending('value val');
export const SETTINGS = having('setting config configuration option preference parameter propertie system');

/** Matches a column that names a person who did something. */
export const ACTOR = ending('by user owner author creator actor assignee sender recipient member whodunnit');

export const PEOPLE = ending(`user customer person people contact employee member account patient author profile client
  staff student subscriber recipient sender owner address applicant candidate guest donor voter resident citizen child
  children passenger lead`);
const COMPANIES = having('company companie organization organisation vendor supplier employer tenant');

const KINDS: readonly (readonly [RegExp, PlausibleKind])[] = [
  [ending('e_?mail e_?mail_address mail_address email_lower'), 'email'],
  [ending('ip ip_address ip_addr remote_addr remote_address'), 'ip'],
  [ending('url uri website homepage referer referrer link'), 'url'],
  [ending('first_?name given_?name forename middle_?name'), 'first_name'],
  [ending('last_?name family_?name surname maiden_name'), 'last_name'],
  [ending('user_?name username_lower login handle nick_?name screen_name'), 'username'],
  [ending('(company|organization|organisation|business|employer)(_name)?'), 'company'],
  [ending('(full|display|real|legal|contact|customer|author|holder|recipient|sender)_?name'), 'name'],
  [ending('phone phone_number telephone mobile fax tel'), 'phone'],
  [ending('address addr street address_line street_address'), 'address'],
  [ending('city town'), 'city'],
];

/** Returns true if a column's name, such as `author_id` or `created_by`, refers to a person. */
export function refersToPerson(words: string): boolean {
  const stem = words.replace(/_?(id|uuid|pk|name)s?$/, '');
  return ACTOR.test(stem) || PEOPLE.test(stem);
}

/** Converts `billingAddress2` to `billing_address_2`. */
export function wordsOf(name: string): string {
  return name
    .replace(/(?<=[a-z\d])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z]{2})|(?<=[A-Za-z])(?=\d)/g, '_')
    .toLowerCase()
    .replace(/[^\p{L}\d]+/gu, '_')
    .replace(/^_|_$/g, '');
}

export function kindOfName(tableWords: string, words: string): PlausibleKind | undefined {
  if (words !== 'name') return KINDS.find(([pattern]) => pattern.test(words))?.[1];
  if (PEOPLE.test(tableWords)) return 'name';
  return COMPANIES.test(tableWords.split('_').at(-1)!) ? 'company' : undefined;
}

/** What the names of tables and columns suggest. The patterns apply to the result of `wordsOf`. */
import type { PlausibleKind } from '../../api/masks/rules.ts';

/** Matches a name that has one of the words, in the singular or the plural. */
const having = (words: string) => new RegExp(`(^|_)(${words.trim().replace(/\s+/g, '|')})s?(_|$)`);
/** Matches a name that ends with one of the words, and perhaps a number. */
const ending = (words: string) => new RegExp(`(^|_)(${words.trim().replace(/\s+/g, '|')})(e?s)?(_\\d+)?$`);

const oneOf = (words: string) => new RegExp(`^(${words.trim().replace(/\s+/g, '|')})$`);

const MIGRATION_TABLE =
  oneOf(`((schema|data|django|prisma|drizzle|knex|kysely|sqlx|typeorm|mikro_orm|seaql)_)?migrations?(_lock)?
  diesel_schema_migrations doctrine_migration_versions (flyway_)?schema_(history|version) databasechangelog(lock)?
  alembic_version (goose_)?db_version ar_internal_metadata sequelize_meta ef_migrations_history`);

const MIGRATION_COLUMN = oneOf(`id index name app key value hash checksum batch dirty timestamp tstamp type script
  success description logs version(_num|_id|_rank)? product_version migration(_name|_time|_id)? applied(_steps_count)?
  is_applied (applied|created|updated|inserted|started|finished|executed|rolled_back)_at run_on installed_(rank|by|on)
  execution_time is_locked locked lockgranted lockedby author filename dateexecuted orderexecuted exectype md_5_?sum
  comments tag liquibase contexts labels deployment_id`);

/** Returns true if both the table's name and all of its columns are those of a known migration tool. */
export function isMigrationTable(name: string, columns: readonly { readonly name: string }[]): boolean {
  return MIGRATION_TABLE.test(wordsOf(name)) && columns.every((column) => MIGRATION_COLUMN.test(wordsOf(column.name)));
}

export const SECRET = having(`password passwd pwd passphrase secret token salt otp totp nonce digest signature
  credential cookie encrypted hash hashed fingerprint api_key private_key public_key access_key session_key session_id
  backup_code recovery_code crypt`);

export const PERSONAL_NUMBER = ending(`ssn sin nin tin iban bic swift passport tax_id vat_id national_id card cvv cvc
  pin phone mobile zip zipcode zip_code postcode post_code postal_code lat lng lon latitude longitude salary income wage
  altitude tile geohash quadkey
  last_4 last_four last_digit (account|card|passport|license|licence|phone|routing|tax|vat|security)_(number|no)`);

export const PERSONAL_DATE = having('birth birthday birthdate dob born death died');

export const SENSITIVE = ending(`gender sex race ethnicity religion nationality citizenship disability diagnosis
  orientation pronoun age birth_year year_of_birth marital_status blood_type`);

/** Matches the names of columns that usually hold a value from a short list that the application defines. */
export const CODE = ending(`status state type kind role level category priority visibility locale language lang
  currency currency_code country country_code timezone time_zone tz format mode method action scope provider color
  colour unit version class klass model app_label codename extension mimetype encoding strategy policy plan tier`);

export const FREE_TEXT = ending(`text body content message comment note description bio biography summary reason
  subject title raw cooked html markdown excerpt caption about details answer question feedback`);

export const IDENTIFIER = ending('id uid uuid guid key code slug ref reference number identifier sku');

const PEOPLE = having(`user customer person people contact employee member account patient author profile client staff
  student subscriber recipient sender owner address addresse`);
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
  const subject = tableWords.split('_').at(-1)!;
  if (PEOPLE.test(subject)) return 'name';
  return COMPANIES.test(subject) ? 'company' : undefined;
}

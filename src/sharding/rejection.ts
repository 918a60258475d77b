/**
 * The reasons for which a statement cannot run on a sharded branch. A code never changes its meaning, and is never
 * reused. docs/reference/sharding.md lists them.
 */

export const REJECTIONS = {
  'ST-S001':
    'Add an equality condition on the shard key of each sharded table, or join the tables on their keys. ' +
    'To use all shards, SET strata.scatter = on, and for writes also strata.multi_shard.',
  'ST-S002': 'Send one statement for each key, or SET strata.scatter = on, and for writes also strata.multi_shard.',
  'ST-S003':
    'Give the shard key in every inserted row. If the rows can have several keys, SET strata.scatter and ' +
    'strata.multi_shard to on.',
  'ST-S004': 'Delete the row, and insert it with the new key.',
  'ST-S005': 'Name a conflict target that includes the shard key.',
  'ST-S006': 'Use separate statements, or declare the unsharded table as a reference table.',
  'ST-S007': 'Read the sharded table and write the reference table in separate statements.',
  'ST-S008': 'Declare the table as sharded, reference or unsharded: see "strata shards declare --help".',
  'ST-S009':
    'Confirm the function if it uses no rows of other keys. Call it only in statements that have a key, or ' +
    'declare its key argument.',
  'ST-S010': 'Write the key as a decimal integer, a UUID or a string, according to the type of the key.',
  'ST-S011': 'Use plain SELECT, INSERT, UPDATE, DELETE and DDL statements on the tables themselves.',
  'ST-S012': 'Split the statement, or pass its data as parameters.',
  'ST-S013': 'Correct the statement.',
  'ST-S014': 'Get generated values with INSERT ... RETURNING.',
  'ST-S015': 'Keep the shard key of each table. Use bigint for generated IDs, and add the key to other unique indexes.',
  'ST-S016': 'Use one transaction for each key, or SET strata.multi_shard = on to commit in two phases.',
  'ST-S017': 'Add an equality condition on the shard key, or remove what the message names.',
  'ST-S018': 'Use the UTF8 client encoding, and the default values of the settings that the message names.',
  'ST-S019': "Let the sequence fill the ID, or add the shard key to the table's unique indexes.",
  'ST-S020': 'Use one key and no unsharded table, or use REPEATABLE READ and lock the rows on which the writes depend.',
  'ST-S021':
    'Use the primary, or SET strata.consistent_reads = off to accept results that have only a part of a transaction.',
} as const;

export type RejectionCode = keyof typeof REJECTIONS;

export class Rejection extends Error {
  readonly code: RejectionCode;
  /** Byte offset of the cause in the statement's UTF-8 text, if there is a single location. */
  readonly location: number | undefined;

  constructor(code: RejectionCode, message: string, location?: number) {
    super(message);
    this.name = 'Rejection';
    this.code = code;
    this.location = location;
  }

  get hint(): string {
    return REJECTIONS[this.code];
  }
}

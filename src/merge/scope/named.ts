/** A database object that can be renamed. */

export interface Named {
  /** The object's ID, as `catalog/oid`. A column's ID also has its attribute number. */
  readonly id: string;
  /** The ID of the containing object or schema. */
  readonly parent: string;
  readonly kind: keyof typeof RENAMES;
  readonly name: string;
  /**
   * Extra text that distinguishes objects with the same name: a function's argument types, or the kind of a relation,
   * type or constraint.
   */
  readonly args: string;
}

/**
 * For each kind of object, the `format()` template of the statement that renames it. The template's arguments are the
 * object or its container, the old name and the new name.
 */
export const RENAMES = {
  schema: ['ALTER SCHEMA %s RENAME TO %3$I', 'regnamespace'],
  relation: ['ALTER TABLE %s RENAME TO %3$I', 'regclass'],
  type: ['ALTER TYPE %s RENAME TO %3$I', 'regtype'],
  routine: ['ALTER ROUTINE %s RENAME TO %3$I', 'regprocedure'],
  column: ['ALTER TABLE %s RENAME COLUMN %I TO %I', 'regclass'],
  constraint: ['ALTER TABLE %s RENAME CONSTRAINT %I TO %I', 'regclass'],
  trigger: ['ALTER TRIGGER %2$I ON %1$s RENAME TO %3$I', 'regclass'],
  policy: ['ALTER POLICY %2$I ON %1$s RENAME TO %3$I', 'regclass'],
  rule: ['ALTER RULE %2$I ON %1$s RENAME TO %3$I', 'regclass'],
  label: ['ALTER TYPE %s RENAME VALUE %L TO %L', 'regtype'],
  attribute: ['ALTER TYPE %s RENAME ATTRIBUTE %I TO %I CASCADE', 'regtype'],
  check: ['ALTER DOMAIN %s RENAME CONSTRAINT %I TO %I', 'regtype'],
} as const;

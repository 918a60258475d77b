/**
 * Builders for the API's schemas. Each returns plain JSON Schema, declared as the matching TypeBox type, so that
 * TypeBox's `Static` derives the TypeScript type.
 *
 * TypeBox is imported for its types only. Loading it from node_modules costs about 200 ms of CPU time and 20 MB of
 * memory per process, and its own builders emit other keywords for enums, maps and nullable values than the API's error
 * messages and OpenAPI document rely on.
 */
import type {
  TArray,
  TArrayOptions,
  TImmutable,
  TNull,
  TObject,
  TObjectOptions,
  TOptional,
  TProperties,
  TReadonly,
  TRecord,
  TSchema,
  TStringKey,
  TUnion,
  TUnsafe,
} from 'typebox';

/**
 * The schema type of an object with read-only fields. The fields named in `Required` are mandatory, and the rest are
 * optional.
 */
type TFields<Fields, Required> = TObject<{
  [Name in keyof Fields]: TReadonly<Name extends Required ? Fields[Name] & TSchema : TOptional<Fields[Name] & TSchema>>;
}>;

/**
 * An object in a request. Unknown fields are accepted unless `options` forbids them. Fields are validated in the order
 * given.
 */
export function object<Fields extends TProperties, Required extends keyof Fields = never>(
  properties: Fields,
  required?: readonly Required[],
  options?: TObjectOptions,
): TFields<Fields, NoInfer<Required>> {
  return declared({ type: 'object', ...(required === undefined ? {} : { required }), properties, ...options });
}

/**
 * Returns the schema of a request object that rejects unknown fields. Use it where ignoring a misspelled field would
 * cause an unwanted change.
 */
export function exactObject<Fields extends TProperties, Required extends keyof Fields = never>(
  properties: Fields,
  required?: readonly Required[],
): TFields<Fields, NoInfer<Required>> {
  return object(properties, required, { additionalProperties: false });
}

/**
 * Returns the JSON schema of an object in an API response. The fields in `always` are required, those in `sometimes`
 * are optional, and no other fields are allowed.
 */
export function record<Always extends TProperties, Sometimes extends TProperties = Record<never, never>>(
  always: Always,
  sometimes?: Sometimes,
): TFields<NoInfer<Always & Sometimes>, NoInfer<keyof Always>> {
  const required = Object.keys(always);
  return declared(exactObject({ ...always, ...sometimes }, required.length === 0 ? undefined : required));
}

/** Returns the schema of an object with arbitrary keys, whose values all match `value`. */
export function map<Value extends TSchema>(value: Value, options?: TObjectOptions): TRecord<TStringKey, Value> {
  return declared({ type: 'object', additionalProperties: value, ...options });
}

export function list<Item extends TSchema>(items: Item, options?: TArrayOptions): TImmutable<TArray<Item>> {
  return declared({ type: 'array', items, ...options });
}

export function enumOf<const Value extends string>(...values: readonly Value[]): TUnsafe<NoInfer<Value>> {
  return declared({ type: 'string', enum: values });
}

export function anyOf<Schemas extends TSchema[]>(...schemas: Schemas): TUnion<Schemas> {
  return declared({ anyOf: schemas });
}

export function oneOf<Schemas extends TSchema[]>(...schemas: Schemas): TUnion<Schemas> {
  return declared({ oneOf: schemas });
}

/** Makes a response schema allow null too. For request schemas, use `nullable`. */
export function orNull<Schema extends TSchema>(schema: Schema): TUnion<[Schema, TNull]> {
  return declared(anyOf(schema, { type: 'null' }));
}

/**
 * Makes a request schema accept null too. Use it instead of `orNull` for requests: an invalid value then yields one
 * validation error that names both allowed types, rather than several errors.
 */
export function nullable<Schema extends { readonly type: string }>(schema: Schema): TUnion<[Schema, TNull]> {
  return declared({ ...schema, type: [schema.type, 'null'] });
}

export function described<Schema extends TSchema>(schema: Schema, description: string): Schema {
  return { ...schema, description };
}

/**
 * Gives a JSON schema an explicit TypeScript type, for cases where the derived type is not precise enough. This does
 * not affect validation.
 */
export function typed<Type>(schema: TSchema): TUnsafe<Type> {
  return declared(schema);
}

/** Casts plain JSON Schema to a TypeBox type. TypeBox's marker fields do not exist at run time. */
function declared<Declared extends TSchema>(schema: TSchema): Declared {
  return schema as Declared;
}

/**
 * Formats the schema differences between two branches, one line per object. Objects that were added or removed together
 * with their table are only counted, on the table's line.
 */
import type { Attributes, DatabaseObjects, ObjectDifference, SchemaDifference } from '../../api/v2/diffs.ts';
import { formatTable } from '../../base/format.ts';

const BY_NAME =
  'the branches have no common history: objects are compared by name, so a renamed object appears as removed and added';
/** Attributes to show for an added or removed object, most informative first. Only the first one present is shown. */
const SUMMARY_ATTRIBUTES = ['type', 'definition', 'privileges', 'values', 'version'];
const VALUE_LENGTH_MAX = 60;

export function objectsText({ knows_renames: knowsRenames, databases }: SchemaDifference): string {
  const parts = databases.flatMap((database) => {
    const lines = [...(database.objects.length === 0 ? [] : [tableOf(database)]), ...database.notes];
    return lines.length === 0 ? [] : [...(databases.length > 1 ? [`database ${database.name}`] : []), ...lines];
  });
  const text = parts.length === 0 ? ['the schemas are the same'] : parts;
  return [...text, ...(knowsRenames ? [] : [BY_NAME])].join('\n');
}

function tableOf({ objects }: DatabaseObjects): string {
  const keyOf = (change: string, schema: string | undefined, kind: string, name: string): string =>
    JSON.stringify([change, schema, kind, name]);
  const wholes = new Set(
    objects.flatMap(({ change, schema_name: schema, kind, name, on }) =>
      on === undefined && (change === 'added' || change === 'removed') ? [keyOf(change, schema, kind, name)] : [],
    ),
  );
  const partsOf = Map.groupBy(objects, ({ change, schema_name: schema, on }) => {
    const key = on && keyOf(change, schema, on.kind, on.name);
    return key !== undefined && wholes.has(key) ? key : undefined;
  });
  const rows = (partsOf.get(undefined) ?? []).map((object) => {
    const { change, kind, schema_name: schema, name, on } = object;
    const parts = on === undefined ? (partsOf.get(keyOf(change, schema, kind, name)) ?? []) : [];
    return [change, kind.replaceAll('_', ' '), nameOf(object), parts.length > 0 ? countsOf(parts) : noteOn(object)];
  });
  return formatTable(['CHANGE', 'KIND', 'NAME', 'NOTE'], rows);
}

function nameOf({ kind, schema_name: schema, name, on }: ObjectDifference): string {
  const path = (...names: readonly (string | undefined)[]): string =>
    names.filter((each) => each !== undefined).join('.');
  if (on === undefined) return path(schema, name);
  return kind === 'column' ? path(schema, on.name, name) : `${name} on ${path(schema, on.name, on.column)}`;
}

function countsOf(parts: readonly ObjectDifference[]): string {
  const counts = [...Map.groupBy(parts, ({ kind }) => kind.replaceAll('_', ' '))].map(([kind, { length }]) =>
    length === 1 ? `1 ${kind}` : `${length} ${kind.replace(/y$/, 'ie').replace(/x$/, 'xe')}s`,
  );
  return `with ${counts.join(', ')}`;
}

function noteOn(object: ObjectDifference): string {
  const { former_name: formerName, former_schema_name: formerSchema, before = {}, after = {} } = object;
  if (object.change === 'added') return summaryOf(after);
  if (object.change === 'removed') return summaryOf(before);
  const former = formerName && `was ${formerSchema === undefined ? '' : `${formerSchema}.`}${formerName}`;
  const changes = Object.keys(after).map((name) => {
    const [was, is] = [before[name], after[name]].map(valueText);
    const title = name.replaceAll('_', ' ');
    return was === undefined || is === undefined ? title : `${title}: ${was} → ${is}`;
  });
  return [...(former === undefined ? [] : [former]), ...changes].join('; ');
}

function summaryOf(attributes: Attributes): string {
  const name = SUMMARY_ATTRIBUTES.find((each) => attributes[each] !== undefined);
  return (name && valueText(attributes[name])) ?? '';
}

/** Formats an attribute value. Returns undefined if the text does not fit on one line. */
function valueText(value: unknown): string | undefined {
  const text =
    value === null
      ? 'none'
      : Array.isArray(value)
        ? value.join(', ')
        : typeof value === 'string'
          ? value
          : JSON.stringify(value);
  return text.length > VALUE_LENGTH_MAX || text.includes('\n') ? undefined : text;
}

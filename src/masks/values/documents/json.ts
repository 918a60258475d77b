/** Masks a JSON document. */
import { NULL, type Position, type Scalar } from './position.ts';

/** Node's JSON can keep a number as its source text, so that no digit is lost. */
const EXACT = JSON as unknown as {
  parse(text: string, reviver: (key: string, value: unknown, context: { source?: string }) => unknown): unknown;
  rawJSON(text: string): unknown;
  isRawJSON(value: unknown): value is { readonly rawJSON: string };
};

/** Returns undefined if the text is not JSON. A document that is a single scalar is masked at `ofScalar`. */
export function maskJson(text: string, top: Position, ofScalar = top): string | undefined {
  let document: unknown;
  try {
    document = EXACT.parse(text, (_, value, { source }) =>
      typeof value === 'number' ? EXACT.rawJSON(source!) : value,
    );
  } catch {
    return undefined;
  }
  if (!isContainer(document)) return JSON.stringify(visit(document, ofScalar) ?? null);
  return JSON.stringify(visit(document, top) ?? (Array.isArray(document) ? [] : {}));
}

/** Returns undefined for a node that is removed. */
function visit(node: unknown, position: Position): unknown {
  if (position.isKept) return node;
  if (!isContainer(node)) return nodeOf(position.scalar(scalarOf(node)));
  if (!position.isEntered) return nodeOf(position.replacement());
  const isArray = Array.isArray(node);
  const children = Object.entries(node)
    .map(([name, child]) => [name, visit(child, position.child([name], isArray))] as const)
    .filter(([, child]) => child !== undefined);
  if (isArray) return children.map(([, child]) => child);
  return Object.fromEntries(children.map(([name, child]) => [position.key(name), child]));
}

function isContainer(node: unknown): node is object {
  return typeof node === 'object' && node !== null && !EXACT.isRawJSON(node);
}

function scalarOf(node: unknown): Scalar {
  if (typeof node === 'string') return { type: 'string', text: node };
  if (typeof node === 'boolean') return { type: 'boolean', text: String(node) };
  return EXACT.isRawJSON(node) ? { type: 'number', text: node.rawJSON } : NULL;
}

function nodeOf(scalar: Scalar | undefined): unknown {
  if (scalar?.type === 'json') return JSON.parse(scalar.text);
  return scalar === undefined || scalar.type === 'string' ? scalar?.text : EXACT.rawJSON(scalar.text);
}

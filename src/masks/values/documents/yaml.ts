/**
 * Masks a YAML document, such as Rails stores. The result is built from new nodes, so it has none of the comments and
 * anchor names. Scalars are read as text, and keep their tags and quotes, so every reader resolves them as before.
 */
import * as yaml from 'yaml';
import { NULL, type Position, type Scalar } from './position.ts';

const OPTIONS = { schema: 'failsafe', uniqueKeys: false, logLevel: 'error' } as const;
const FORMAT = { lineWidth: 0, indentSeq: false } as const;
/** The parser is slow, and its tree takes many times the memory of the text. */
const LENGTH_MAX = 2 ** 20;
const DEPTH_MAX = 100;
/** The plain scalars that are not strings in YAML 1.1. */
const PLAIN_TYPES = [
  ['null', /^(?:|~|null)$/i],
  ['boolean', /^(?:true|false|yes|no|on|off|[+-]?\.inf|\.nan)$/i],
  ['number', /^-?(?:0|[1-9]\d*)(?:\.\d+(?:e[+-]\d+)?)?$/i],
] as const;
/** The notations of integers in YAML 1.1 and 1.2, with the prefix by which `BigInt` knows each. */
const INTEGER_NOTATIONS = [
  { pattern: /^([+-]?)(0x)([\da-fA-F][\da-fA-F_]{0,99})$/, radix: 16, prefix: '0x' },
  { pattern: /^([+-]?)(0b)([01][01_]{0,99})$/, radix: 2, prefix: '0b' },
  { pattern: /^([+-]?)(0o?)([0-7][0-7_]{0,99})$/, radix: 8, prefix: '0o' },
  { pattern: /^([+-]?)()([1-9]\d{0,99}_[\d_]{0,99})$/, radix: 10, prefix: '' },
] as const;
const FIELD_NAME = /^(?:<<|:?[a-z_][\w.-]*)$/;
/** The tags of values that name a part of the program, without which Ruby cannot load the document. */
const CODE_TAG = /^!ruby\/(?:class|module|object:ActiveSupport::TimeZone)$/;
const SET_TAG = /[!:/]set$/i;

export function hasYamlHeader(text: string): boolean {
  return /^(?:%YAML [\d.]+\r?\n)?---\s/.test(text);
}

/**
 * Returns undefined if the text is not one YAML document. Much prose is valid YAML, so a text without `---` counts only
 * if a path names one of its keys, or if it has a line break and all keys at its top look like names of fields.
 */
export function maskYaml(text: string, top: Position): string | undefined {
  if (text.length > LENGTH_MAX) return undefined;
  const [source, second] = new yaml.Composer(OPTIONS).compose(tokensOf(text));
  if (source === undefined || second !== undefined) return undefined;
  const { contents } = source;
  if (source.errors.length > 0 || contents === null) return undefined;
  const hasHeader = source.directives.docStart === true;
  const isNamed = yaml.isMap(contents) && contents.items.some(({ key }) => top.names(String(key).replace(/^:/, '')));
  if (!hasHeader && !isNamed && !(text.includes('\n') && hasFields(contents))) return undefined;
  const targets = aliasTargets(source);
  if (targets === undefined) return undefined;
  const masked = new yaml.Document(undefined, OPTIONS);
  masked.contents =
    new Copier(targets).copy(contents, yaml.isScalar(contents) ? top.scrambled() : top) ??
    (yaml.isSeq(contents) ? new yaml.YAMLSeq() : new yaml.YAMLMap());
  // This library does not indent a scalar at the top, which libyaml requires if it has several lines.
  if (yaml.isScalar(masked.contents) && String(masked.contents.value).includes('\n'))
    masked.contents.type = 'QUOTE_DOUBLE';
  const body = masked.toString(FORMAT);
  if (!hasHeader) return text.endsWith('\n') ? body : body.slice(0, -1);
  const isBlock = yaml.isCollection(masked.contents) && !/^[!&[{]/.test(body);
  return `---${isBlock ? '\n' : ' '}${body}`;
}

/** Throws if the text is nested too deeply, before the recursive steps can exhaust the stack. */
function* tokensOf(text: string): Generator<yaml.CST.Token> {
  const parser = new yaml.Parser();
  for (const lexeme of new yaml.Lexer().lex(text)) {
    yield* parser.next(lexeme);
    if (parser.stack.length > DEPTH_MAX) throw new RangeError('the document is nested too deeply');
  }
  yield* parser.end();
}

function hasFields(node: unknown): boolean {
  if (yaml.isSeq(node)) return node.items.every((item) => !yaml.isCollection(item) || hasFields(item));
  return yaml.isMap(node) && node.items.every(({ key }) => yaml.isScalar(key) && FIELD_NAME.test(String(key.value)));
}

/** Returns the node for which each alias stands, or undefined if an anchor is missing. */
function aliasTargets(document: yaml.Document): Map<unknown, yaml.Node> | undefined {
  const anchors = new Map<string, yaml.Node>();
  const targets = new Map<unknown, yaml.Node>();
  let isComplete = true;
  yaml.visit(document, {
    Value: (_, node) => void (node.anchor !== undefined && anchors.set(node.anchor, node)),
    Alias: (_, alias) => {
      if (anchors.has(alias.source)) targets.set(alias, anchors.get(alias.source)!);
      else isComplete = false;
    },
  });
  return isComplete ? targets : undefined;
}

type Value = yaml.Scalar | yaml.YAMLMap | yaml.YAMLSeq;

class Copier {
  readonly #targets: ReadonlyMap<unknown, yaml.Node>;
  /** The copies of each node that has an anchor. */
  readonly #copies = new Map<Value, { readonly position: Position; readonly copy: Value }[]>();
  /** The nodes with an anchor inside a part that was replaced as a whole. They have no copy. */
  readonly #replaced = new Set<unknown>();
  #anchorCount = 0;

  constructor(targets: ReadonlyMap<unknown, yaml.Node>) {
    this.#targets = targets;
  }

  /** Returns undefined for a node that is removed. The keys of a set (`isInSet`) are its values. */
  copy(given: unknown, position: Position, isInSet = false): yaml.Node | undefined {
    const node = (this.#targets.get(given) ?? given ?? new yaml.Scalar('')) as Value;
    const copies = this.#copies.get(node) ?? [];
    // An alias stays one unless other rules apply to it. It must not reveal what was masked at its anchor.
    const earlier = copies.find((each) => position.isKept || each.position.equals(position));
    const isMasked = this.#replaced.has(node) || copies.some((each) => !each.position.isKept);
    if (earlier === undefined && position.action?.kind === 'keep' && isMasked) {
      return this.copy(node, position.scrambled(), isInSet);
    }
    if (earlier !== undefined) return new yaml.Alias((earlier.copy.anchor ??= String(++this.#anchorCount)));
    const remember = <Copy extends Value>(copy: Copy): Copy => {
      if (node.anchor !== undefined) this.#copies.set(node, [...copies, { position, copy }]);
      return copy;
    };
    if (yaml.isScalar(node)) {
      const copy = maskScalar(node, position);
      return copy && remember(copy);
    }
    if (!position.isEntered) {
      const replacement = position.replacement();
      if (replacement !== undefined && node === given)
        yaml.visit(node, { Value: (_, inner) => void (inner.anchor !== undefined && this.#replaced.add(inner)) });
      return replacement && remember(scalarNode(replacement));
    }
    const copy = remember(yaml.isSeq(node) ? new yaml.YAMLSeq() : new yaml.YAMLMap());
    if (node.tag !== undefined) copy.tag = node.tag;
    for (const [at, item] of node.items.entries()) {
      const masked = yaml.isPair(item)
        ? this.#pair(item, position, node.tag ?? '', isInSet)
        : this.copy(item, position.child([String(at)], true));
      if (masked !== undefined) (copy.items as unknown[]).push(masked);
    }
    return copy;
  }

  #pair({ key, value }: yaml.Pair, position: Position, tag: string, isInSet: boolean): yaml.Pair | undefined {
    const target = this.#targets.get(key) ?? key;
    const name = yaml.isScalar(target) ? String(target.value) : '';
    const bare = name.replace(/^:/, '');
    const child = name === '<<' ? position : position.child([name, bare], false);
    if (child.action === undefined && !child.isEntered) return undefined;
    if (CODE_TAG.test(tag) && name === 'name' && yaml.isScalar(value)) {
      return new yaml.Pair(new yaml.Scalar(name), like(value, String(value.value)));
    }
    // Ruby writes the members of a set below the key `hash`.
    const isSet = SET_TAG.test(tag);
    const isData = !yaml.isScalar(target) || key !== target || isInSet || (isSet && name !== 'hash');
    const maskedKey = isData
      ? this.copy(key, position.isKept ? position : position.scrambled())
      : like(target, name.slice(0, name.length - bare.length) + position.key(bare));
    const maskedValue = this.copy(value, child, isSet);
    return maskedValue && new yaml.Pair(maskedKey, maskedValue);
  }
}

function maskScalar(node: yaml.Scalar, position: Position): Value | undefined {
  const text = String(node.value);
  const { tag = '' } = node;
  const isPlain = (node.type ?? 'PLAIN') === 'PLAIN';
  if (position.isKept || (CODE_TAG.test(tag) && position.isEntered)) return like(node, text);
  const isBinary = /[!:]binary$/.test(tag);
  const isDecimal = tag.endsWith(':BigDecimal');
  // A symbol begins with a colon, and a BigDecimal with its precision.
  const prefix = (isDecimal ? /^\d{1,3}:/ : isPlain ? /^:(?=.)/ : undefined)?.exec(text)?.[0] ?? '';
  const rest = isBinary ? Buffer.from(text, 'base64').toString() : text.slice(prefix.length);
  const isTyped = isDecimal || /:(?:int|float|bool|null)$/.test(tag) || (isPlain && prefix === '' && tag === '');
  const isNumber = isDecimal && /^-?0\.\d+e-?\d+$/i.test(rest);
  const integer = isTyped && !isDecimal ? integerOf(rest) : undefined;
  const type = isNumber || integer !== undefined ? 'number' : isTyped ? typeOf(rest) : 'string';
  const masked = position.scalar({ type, text: integer?.decimal ?? rest });
  if (masked === undefined) return undefined;
  if (masked === NULL || position.action?.kind === 'replace') return scalarNode(masked);
  if (integer !== undefined) return like(node, masked.text === integer.decimal ? text : integer.write(masked.text));
  const copy = like(node, isBinary ? Buffer.from(masked.text).toString('base64') : prefix + masked.text);
  if (isTyped && masked.type === 'string' && typeOf(masked.text) !== 'string') copy.type = 'QUOTE_SINGLE';
  return copy;
}

/** Converts an integer from another notation to decimal digits. `write` converts such digits back. */
function integerOf(plain: string): { decimal: string; write: (decimal: string) => string } | undefined {
  for (const { pattern, radix, prefix } of INTEGER_NOTATIONS) {
    const [, sign, start, digits] = pattern.exec(plain) ?? [];
    if (digits === undefined) continue;
    return {
      decimal: (sign === '-' ? sign : '') + String(BigInt(prefix + digits.replaceAll('_', ''))),
      write: (decimal) => sign! + start! + BigInt(decimal.replace('-', '')).toString(radix),
    };
  }
  return undefined;
}

function typeOf(plain: string): Scalar['type'] {
  return PLAIN_TYPES.find(([, pattern]) => pattern.test(plain))?.[0] ?? 'string';
}

/** Returns a scalar with the tag and the quotes of `node`. */
function like({ tag, type }: yaml.Scalar, text: string): yaml.Scalar {
  return Object.assign(new yaml.Scalar(text), { tag, type });
}

function scalarNode({ type, text }: Scalar): Value {
  if (type === 'json') return yaml.parseDocument(text, OPTIONS).contents as Value;
  return Object.assign(new yaml.Scalar(text), { type: type === 'string' ? 'QUOTE_DOUBLE' : 'PLAIN' });
}

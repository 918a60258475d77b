/**
 * SipHash-2-4 (Aumasson and Bernstein, 2012), assembled as WebAssembly. A copy hashes several times per cell. A call
 * into `node:crypto` costs more than the rest of the cell's copy, and JavaScript has no fast 64-bit arithmetic.
 * The module also has the Feistel network of permutation.ts, which would otherwise call it once per round.
 *
 * The functions work on `memory`:
 *
 *   offset  size
 *   0       16    the key
 *   16      16    the result
 *   32            the padded message, in blocks of 8 bytes
 */

export const [RESULT_AT, MESSAGE_AT] = [16, 32];
const FEISTEL_ROUNDS = 8;

/** Instructions, in the binary format of WebAssembly 1.0 (section 5.4 of the specification). */
type Code = readonly number[];
const [I32, I64, END] = [0x7f, 0x7e, 0x0b];
const [ADD, SUBTRACT, XOR, SHIFT_LEFT, SHIFT_RIGHT, ROTATE_LEFT] = [0x7c, 0x7d, 0x85, 0x86, 0x88, 0x89];
const [SELECT, AT_LEAST, MULTIPLY_DOUBLES] = [0x1b, 0x5a, 0xa2];
const [WIDEN, TO_INTEGER, TO_DOUBLE, AS_BITS, AS_DOUBLE] = [0xad, 0xb0, 0xb9, 0xbd, 0xbf];
const get = (local: number): Code => [0x20, local];
const set = (local: number, value: Code): Code => [...value, 0x21, local];
const i32 = (value: number): Code => [0x41, ...leb128(BigInt(value))];
const i64 = (value: bigint): Code => [0x42, ...leb128(value)];
const f64 = (value: number): Code => [0x44, ...new Uint8Array(Float64Array.of(value).buffer)];
const load = (address: Code): Code => [...address, 0x29, 3, 0];
const store = (address: number, value: Code): Code => [...i32(address), ...value, 0x37, 3, 0];
const xor = (first: Code, ...others: Code[]): Code => [...first, ...others.flatMap((other) => [...other, XOR])];
const rotated = (local: number, bits: bigint): Code => [...get(local), ...i64(bits), ROTATE_LEFT];
/** Repeats `body` while the first 32-bit integer is less than the second. */
const whileLess = (body: Code, a: Code, b: Code): Code => [0x03, 0x40, ...body, ...a, ...b, 0x49, 0x0d, 0, END];
const sized = (content: Code): Code => [...leb128(BigInt(content.length)), ...content];
const list = (...items: Code[]): Code => [items.length, ...items.flat()];
const name = (text: string): Code => sized([...Buffer.from(text)]);

/** The numbers of the variables that all functions have. The first is the parameter. */
const [PARAMETER, AT, V0, V1, V2, V3] = [0, 1, 2, 3, 4, 5];
const mix = (a: number, b: number, bits: bigint): Code => [
  ...set(a, [...get(a), ...get(b), ADD]),
  ...set(b, xor(rotated(b, bits), get(a))),
];
const ROUND = [
  ...[...mix(V0, V1, 13n), ...set(V0, rotated(V0, 32n)), ...mix(V2, V3, 16n)],
  ...[...mix(V0, V3, 21n), ...mix(V2, V1, 17n), ...set(V2, rotated(V2, 32n))],
];

const begin = (isWide: boolean): Code => [
  ...set(V0, xor(load(i32(0)), i64(0x736f6d6570736575n))),
  ...set(V1, xor(load(i32(8)), i64(0x646f72616e646f6dn ^ (isWide ? 0xeen : 0n)))),
  ...set(V2, xor(load(i32(0)), i64(0x6c7967656e657261n))),
  ...set(V3, xor(load(i32(8)), i64(0x7465646279746573n))),
];
const absorb = (block: Code): Code => [
  ...[...set(V3, xor(get(V3), block)), ...ROUND, ...ROUND],
  ...set(V0, xor(get(V0), block)),
];
/** Evaluates to 64 bits of the hash. */
const finish = (local: number, constant: bigint): Code => [
  ...[...set(local, xor(get(local), i64(constant))), ...ROUND, ...ROUND, ...ROUND, ...ROUND],
  ...xor(get(V0), get(V1), get(V2), get(V3)),
];
const advance = (step: number): Code => set(AT, [...get(AT), ...i32(step), 0x6a]);

/** The parameter is the address after the message. */
function hashBody(isWide: boolean): Code {
  return sized([
    ...list([1, I32], [4, I64]),
    ...begin(isWide),
    ...set(AT, i32(MESSAGE_AT)),
    ...whileLess([...absorb(load(get(AT))), ...advance(8)], get(AT), get(PARAMETER)),
    ...store(RESULT_AT, finish(V2, isWide ? 0xeen : 0xffn)),
    ...(isWide ? store(RESULT_AT + 8, finish(V1, 0xddn)) : []),
    END,
  ]);
}

/**
 * The parameter is the tweak. The message is two halves and their sizes, as four doubles, and the halves are replaced.
 * Each round adds `floor(size * hashNumber(key, other half, tweak, round))` to one half, modulo its size. The first
 * round changes the first half.
 */
function feistelBody(isInverse: boolean): Code {
  const [halves, sizes, SUM, BLOCK] = [[6, 7], [8, 9], 10, 11] as const;
  const round = (side: 0 | 1): Code => {
    const [half, size] = [get(halves[side]), get(sizes[side])];
    const step = [...get(AT), ...(isInverse ? [...i32(FEISTEL_ROUNDS - 1), 0x73] : []), WIDEN];
    const scale = [...size, TO_DOUBLE, ...f64(2 ** -53), MULTIPLY_DOUBLES];
    const drawn = [...finish(V2, 0xffn), ...i64(11n), SHIFT_RIGHT, TO_DOUBLE, ...scale, MULTIPLY_DOUBLES, TO_INTEGER];
    return [
      ...set(BLOCK, xor([...get(PARAMETER), WIDEN], [...step, ...i64(32n), SHIFT_LEFT], i64(15n << 56n))),
      ...[...begin(false), ...absorb(get(halves[side === 0 ? 1 : 0])), ...absorb(get(BLOCK))],
      ...set(SUM, [...half, ...(isInverse ? [...size, ...drawn, SUBTRACT] : drawn), ADD]),
      ...set(halves[side], [...get(SUM), ...size, ...i64(0n), ...get(SUM), ...size, AT_LEAST, SELECT, SUBTRACT]),
      ...advance(1),
    ];
  };
  const rounds = isInverse ? [...round(1), ...round(0)] : [...round(0), ...round(1)];
  return sized([
    ...list([1, I32], [10, I64]),
    ...[...halves, ...sizes].flatMap((local, at) =>
      set(local, [...load(i32(MESSAGE_AT + 8 * at)), AS_DOUBLE, TO_INTEGER]),
    ),
    ...whileLess(rounds, get(AT), i32(FEISTEL_ROUNDS)),
    ...halves.flatMap((local, at) => store(MESSAGE_AT + 8 * at, [...get(local), TO_DOUBLE, AS_BITS])),
    END,
  ]);
}

/** Encodes a number that is not negative. The result is valid as a signed and as an unsigned LEB128. */
function leb128(value: bigint): Code {
  return value < 0x40n ? [Number(value)] : [Number(value & 0x7fn) | 0x80, ...leb128(value >> 7n)];
}

const FUNCTIONS = Object.entries({
  hash64: hashBody(false),
  hash128: hashBody(true),
  feistel: feistelBody(false),
  inverseFeistel: feistelBody(true),
});

/** The sections are, by number: types, functions, memories, exports and code. */
const MODULE = Uint8Array.from([
  ...[0, 0x61, 0x73, 0x6d, 1, 0, 0, 0],
  ...[1, ...sized(list([0x60, ...list([I32]), ...list()]))],
  ...[3, ...sized(list(...FUNCTIONS.map(() => [0])))],
  ...[5, ...sized(list([0, 1]))],
  ...[7, ...sized(list(...FUNCTIONS.map(([each], at) => [...name(each), 0, at]), [...name('memory'), 2, 0]))],
  ...[10, ...sized(list(...FUNCTIONS.map(([, body]) => body)))],
]);

const { exports } = new WebAssembly.Instance(new WebAssembly.Module(MODULE), {});
export const { hash64, hash128, feistel, inverseFeistel, memory } = exports as {
  readonly hash64: (messageEnd: number) => void;
  readonly hash128: (messageEnd: number) => void;
  readonly feistel: (tweak: number) => void;
  readonly inverseFeistel: (tweak: number) => void;
  readonly memory: WebAssembly.Memory;
};

import * as fc from 'fast-check';

/** Generates corruptions of `bytes`: truncated, partly overwritten, or with bytes inserted. */
export function corrupted(bytes: Buffer): fc.Arbitrary<Buffer> {
  const place = fc.nat({ max: bytes.length - 1 });
  const piece = fc.uint8Array({ minLength: 1, maxLength: 8 });
  return fc.oneof(
    place.map((end) => bytes.subarray(0, end)),
    fc.array(fc.tuple(place, piece), { minLength: 1, maxLength: 4 }).map((changes) => {
      const copy = Buffer.from(bytes);
      for (const [at, others] of changes) copy.set(others.subarray(0, copy.length - at), at);
      return copy;
    }),
    fc.tuple(place, piece).map(([at, more]) => Buffer.concat([bytes.subarray(0, at), more, bytes.subarray(at)])),
  );
}

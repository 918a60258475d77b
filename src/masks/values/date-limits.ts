/** Keeps shifted dates within the range of their type, so that an extreme value cannot stop a copy. */

type Shift = (text: string) => string | undefined;

const YEARS_MAX: Readonly<Record<string, number>> = { date: 5_874_897, timestamp: 294_276, timestamptz: 294_276 };
/** All three types begin on 24 November 4714 BC. */
const [FIRST_YEAR_BC, FIRST_DAY] = [4714, '11-24'];

/** A permutation is repeated until its result fits, and so stays one to one. A fixed offset is not applied. */
export function withinLimits(shift: Shift, baseType: string, keepsOrder: boolean): Shift {
  const yearMax = YEARS_MAX[baseType];
  if (yearMax === undefined) return shift;
  const fits = (text: string): boolean => {
    if (!text.endsWith('C')) return text[4] === '-' || !(parseInt(text, 10) > yearMax);
    const year = parseInt(text, 10);
    return year < FIRST_YEAR_BC || (year === FIRST_YEAR_BC && text.slice(5, 10) >= FIRST_DAY);
  };
  return (text) => {
    let masked = shift(text);
    while (masked !== undefined && masked !== text && !fits(masked)) masked = keepsOrder ? text : shift(masked);
    return masked;
  };
}

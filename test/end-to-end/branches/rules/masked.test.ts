import { testTraits } from './traits.ts';

testTraits('masked');

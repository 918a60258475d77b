import { testTraits } from './traits.ts';

testTraits('physical');

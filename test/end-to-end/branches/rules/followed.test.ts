import { testTraits } from './traits.ts';

testTraits('followed');

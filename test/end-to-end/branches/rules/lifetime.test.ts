import { testTraits } from './traits.ts';

testTraits('lifetime');

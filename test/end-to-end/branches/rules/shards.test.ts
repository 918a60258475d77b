import { testTraits } from './traits.ts';

testTraits('shards');

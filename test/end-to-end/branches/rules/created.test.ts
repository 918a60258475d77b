import { describe } from 'node:test';
import { scaled } from '../../../extent.ts';
import { testTraits } from './traits.ts';

describe('the rules of branches of created projects', scaled(), () => testTraits('created'));

import { describe } from 'node:test';
import { scaled } from '../../../extent.ts';
import { testTraits } from './traits.ts';

describe('the rules of followed branches', scaled(), () => testTraits('followed'));

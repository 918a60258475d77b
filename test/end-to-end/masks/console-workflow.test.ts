import { noChromium } from '../../clients/programs.ts';
import { isSlowRun, scaled } from '../../extent.ts';
import { describeWorkflow } from './console-workflow.ts';

describeWorkflow(20, isSlowRun ? 'every page' : 'first request', scaled(noChromium));

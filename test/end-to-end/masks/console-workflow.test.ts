import { noChromium } from '../../clients/programs.ts';
import { isSlowRun, scaled } from '../../extent.ts';
import { describeWorkflow } from './console-workflow.ts';

describeWorkflow(isSlowRun ? 20 : 3, isSlowRun ? 'every page' : 'first request', scaled(noChromium));

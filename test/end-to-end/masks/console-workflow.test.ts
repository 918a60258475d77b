import { noChromium } from '../../clients/programs.ts';
import { describeWorkflow } from './console-workflow.ts';

describeWorkflow(20, { skip: noChromium }, { checksEveryPage: true });

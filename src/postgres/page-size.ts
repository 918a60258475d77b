/**
 * The size of a relation or SLRU page (BLCKSZ). A build with another size is rejected when its control file is read.
 */
export const BLOCK_SIZE = 8192;

/*
 * Undefines the entry macros of layouts.h and symbols.h, so that those files can be included again with other
 * definitions.
 */
#undef TYPE
#undef CALLBACK
#undef CONSTANT
#undef DERIVED
#undef VARYING
#undef STRUCT
#undef WHOLE_STRUCT
#undef FIELD
#undef METHOD
#undef STORAGE
#undef OFFSET
#undef ASSUME
#undef PRIVATE_NAME
#undef SINCE
#undef BEFORE
#undef UNCHECKED
#undef FUNCTION
#undef VARIABLE
#undef ARRAY

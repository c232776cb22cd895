// Package opcode numbers the operations of package namespace and of the packages below it, and
// encodes the rare ones.
//
// An encoded operation begins with its opcode. The fields of a frequent operation follow in a
// hand-written order (package codec). The fields of a rare operation have keys (package tagged).
package opcode

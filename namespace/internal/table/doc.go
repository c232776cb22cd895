// Package table divides the keys of the namespace among package namespace and the packages below
// it. The first byte of a key selects its table. Only the package that owns a table writes its
// rows, and the documentation of that package describes them.
package table

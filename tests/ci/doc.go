// Package ci tests the scripts of continuous integration, with stubs for the commands they run.
//
// # Guarantees
//
//   - .ci/run exits 0 only if every requested step ran and passed. No step runs twice.
//   - scripts/prepare fails if it cannot install what CI needs.
package ci

// Package ci tests the scripts of continuous integration, with stubs for the commands they run.
//
// # Guarantees
//
//   - .ci/run exits 0 only if every requested step ran and passed. No step runs twice. Only a run
//     of all steps may leave any out, and only those of its second part.
//   - scripts/prepare fails if it cannot install what CI needs.
package ci

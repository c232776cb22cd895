// Package kernel names the features of Linux that dfs uses where they exist, and says what differs without each.
//
// docs/kernels.md has a row for each Feature, and a test that needs a Feature names it when it skips.
//
// Distributions add features to old kernels, and sandboxes hide features of new ones. So dfs never decides by
// Feature.Since. The package that uses a feature detects it, from the kernel's INIT request or by trying it.
package kernel

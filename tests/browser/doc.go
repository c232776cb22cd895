// Package browser tests the page of dfs ui in Chromium, against a cluster of four nodes and a
// client. It needs root. Run it with `make ui`; `make ui SCREENSHOTS=DIR` also saves each view.
package browser

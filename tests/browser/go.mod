// The test of dfs ui is a module of its own, so that dfs does not depend on a browser driver.
module dfs/tests/browser

go 1.26.0

require (
	dfs v0.0.0
	github.com/chromedp/chromedp v0.24.8
)

require (
	github.com/chromedp/cdproto v0.161.4 // indirect
	github.com/go-json-experiment/json v0.0.0-20260213210345-44df1a37e875 // indirect
	golang.org/x/sys v0.49.0 // indirect
)

replace dfs => ../..

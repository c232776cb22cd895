package diagnostics

import (
	"bytes"
	"regexp"
)

// removed takes the place of what Redact removes. It needs no quoting in JSON.
const removed = "[removed]"

var (
	// words matches the runs of characters that hex, base32 and both kinds of base64 use. It matches an
	// escape sequence by itself, so that the n of \n does not count as the beginning of a run.
	words = regexp.MustCompile(`\\(u[0-9a-f]{4}|.)|[A-Za-z0-9+/_-]+`)

	upperCase = regexp.MustCompile(`[A-Z]`)
	unbroken  = regexp.MustCompile(`[A-Za-z0-9]{20,}`)
	digit     = regexp.MustCompile(`[0-9]`)
	letter    = regexp.MustCompile(`[A-Za-z]`)
)

// minSecret is the length of the shortest secret that dfs handles, a secret key of S3. The keys and tokens
// of dfs have at least 256 bits, and so at least 43 characters.
const minSecret = 40

// Redact returns text without anything that has the shape of a key, a token or raw memory. Valid JSON
// stays valid. Redact removes:
//
//   - a run of 40 or more characters of base64, unless the run has no capital, like most paths
//   - a run with 20 or more letters and digits in a row, if it has both, as a dump in hex does
//   - a number that begins with 0x, which is how a stack trace shows the arguments of a function
func Redact(text []byte) []byte {
	return words.ReplaceAllFunc(text, func(word []byte) []byte {
		if isOpaque(word) {
			return []byte(removed)
		}
		return word
	})
}

func isOpaque(word []byte) bool {
	if bytes.HasPrefix(word, []byte("0x")) || len(word) >= minSecret && upperCase.Match(word) {
		return true
	}
	for _, run := range unbroken.FindAll(word, -1) {
		if len(run) >= minSecret || digit.Match(run) && letter.Match(run) {
			return true
		}
	}
	return false
}

package hint

import (
	"os/exec"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestShellReadsQuotedBytes(t *testing.T) {
	for _, arg := range []string{"it's", "a\nb\n", "\x1b[31m", "bad\xff", "\u009bé"} {
		quoted := Quote(arg)
		out, err := exec.Command("sh", "-c", "printf %s "+quoted).Output()
		if err != nil || string(out) != arg || !utf8.ValidString(quoted) || strings.ContainsAny(quoted, "\x1b\u009b") {
			t.Errorf("%q is quoted as %q, and read as %q, %v", arg, quoted, out, err)
		}
	}
}

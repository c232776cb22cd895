package hint

import (
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// hinted wraps an error with a hint.
type hinted struct {
	error
	hint string
}

func (h *hinted) Unwrap() error { return h.error }

// Add attaches a formatted hint to err. It returns nil if err is nil.
func Add(err error, format string, args ...any) error {
	if err == nil {
		return nil
	}
	return &hinted{err, fmt.Sprintf(format, args...)}
}

// Of returns the outermost hint in err's chain, or "" if there is none.
func Of(err error) string {
	var h *hinted
	if errors.As(err, &h) {
		return h.hint
	}
	return ""
}

// Quote quotes arg, if necessary, so that a POSIX shell reads it as a single word. The result is
// UTF-8 and has no control characters other than newlines and tabs, so it is safe to print.
func Quote(arg string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_@%+=:,./-"
	if arg != "" && strings.Trim(arg, plain) == "" {
		return arg
	}
	quoted := []byte{'\''}
	for arg != "" {
		r, size := utf8.DecodeRuneInString(arg)
		switch {
		case r == '\'':
			quoted = append(quoted, `'\''`...)
		case r == utf8.RuneError && size == 1, unicode.IsControl(r) && r != '\n' && r != '\t':
			size = 1
			quoted = fmt.Appendf(quoted, `'"$(printf '\%03o')"'`, arg[0])
		default:
			quoted = append(quoted, arg[:size]...)
		}
		arg = arg[size:]
	}
	return string(quoted) + "'"
}

// Text returns the message of err, followed by its hint if it has one.
func Text(err error) string {
	if next := Of(err); next != "" {
		return err.Error() + "; " + next
	}
	return err.Error()
}

package interpose

import "bytes"

// maxScript is the size of the largest Lua script that is saved.
const maxScript = 16 << 20

// A scriptFinder collects the Lua scripts that clients send with EVAL or SCRIPT LOAD. Redis caches
// them for EVALSHA, but neither lists nor saves them. It follows the arrays of RESP in each
// connection's input, and skips inline commands.
type scriptFinder struct {
	conns map[uint64]*respScanner
	found map[string]struct{}
}

func newScriptFinder() *scriptFinder {
	return &scriptFinder{conns: map[uint64]*respScanner{}, found: map[string]struct{}{}}
}

func (f *scriptFinder) observe(b *Batch) {
	for h, payload := range b.all {
		switch h.kind {
		case recordOpen:
			f.conns[h.arg] = new(respScanner)
		case recordClose:
			delete(f.conns, h.arg)
		case recordData:
			if s := f.conns[h.arg]; s != nil {
				s.scan(payload, f.found)
			}
		}
	}
}

// A respScanner is the position in the input of one connection.
type respScanner struct {
	kind   byte // the first byte of the current line, or 0 between lines
	number int  // the digits of the current line
	left   int  // the bytes of the current argument that have not arrived, with its line end
	index  int  // of the current argument
	script int  // the index of the argument that is a script, or 0
	keep   bool // the current argument matters
	arg    []byte
}

func (s *respScanner) scan(p []byte, found map[string]struct{}) {
	for len(p) > 0 {
		if s.left == 0 {
			p = s.scanLine(p)
			continue
		}
		n := min(s.left, len(p))
		if s.keep {
			s.arg = append(s.arg, p[:n]...)
		}
		p = p[n:]
		if s.left -= n; s.left == 0 {
			s.endArgument(found)
		}
	}
}

// scanLine consumes p up to the end of a line such as "*3" or "$5", and returns the rest.
func (s *respScanner) scanLine(p []byte) []byte {
	for i, c := range p {
		switch {
		case c == '\n':
			if s.kind == '*' {
				s.index, s.script = 0, 0
			} else if s.kind == '$' {
				s.left = s.number + 2
				s.keep = s.index <= s.script && s.number <= maxScript
			}
			s.kind, s.number = 0, 0
			return p[i+1:]
		case s.kind == 0:
			s.kind = c
		case '0' <= c && c <= '9' && s.number < 1<<40:
			s.number = 10*s.number + int(c-'0')
		}
	}
	return nil
}

func (s *respScanner) endArgument(found map[string]struct{}) {
	if s.keep {
		arg := s.arg[:len(s.arg)-2]
		is := func(word string) bool { return len(arg) == len(word) && bytes.EqualFold(arg, []byte(word)) }
		switch {
		case s.index == 0 && (is("EVAL") || is("EVAL_RO")):
			s.script = 1
		case s.index == 0 && is("SCRIPT"):
			s.script = 2
		case s.index == 1 && s.script == 2 && !is("LOAD"):
			s.script = 0
		case s.index > 0 && s.index == s.script:
			if _, ok := found[string(arg)]; !ok { // the lookup does not allocate
				found[string(arg)] = struct{}{}
			}
		}
		s.arg = s.arg[:0]
	}
	s.index++
}

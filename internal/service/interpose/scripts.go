package interpose

import "bytes"

// maxScript is the size of the largest Lua script that is saved, and maxScripts that of all.
const maxScript, maxScripts = 16 << 20, 64 << 20

// A scriptSet forgets some scripts when it is full. Clients must expect that of the server's cache.
type scriptSet struct {
	Scripts map[string]bool
	Size    int
}

func (s *scriptSet) add(script []byte) {
	if s.Scripts[string(script)] { // the lookup does not allocate
		return
	}
	const overhead = 64
	s.Size += len(script) + overhead
	for old := range s.Scripts {
		if s.Size <= maxScripts {
			break
		}
		delete(s.Scripts, old)
		s.Size -= len(old) + overhead
	}
	s.Scripts[string(script)] = true
}

// A scriptFinder collects the Lua scripts that clients send with EVAL or SCRIPT LOAD. Redis caches
// them for EVALSHA, but neither lists nor saves them. It follows the arrays of RESP in each
// connection's input, and skips inline commands.
type scriptFinder struct {
	Conns map[uint64]*respScanner
	Found scriptSet
}

func newScriptFinder() *scriptFinder {
	return &scriptFinder{Conns: map[uint64]*respScanner{}, Found: scriptSet{Scripts: map[string]bool{}}}
}

func (f *scriptFinder) observe(b *Batch) {
	for h, payload := range b.all {
		switch h.kind {
		case recordOpen:
			f.Conns[h.arg] = new(respScanner)
		case recordReset:
			delete(f.Conns, h.arg)
		case recordData:
			if s := f.Conns[h.arg]; s != nil {
				s.scan(payload, &f.Found)
			}
		}
	}
}

// A respScanner is the position in the input of one connection.
type respScanner struct {
	Kind   byte // the first byte of the current line, or 0 between lines
	Number int  // the digits of the current line
	Left   int  // the bytes of the current argument that have not arrived, with its line end
	Index  int  // of the current argument
	Script int  // the index of the argument that is a script, or 0
	Keep   bool // the current argument matters
	Arg    []byte
}

func (s *respScanner) scan(p []byte, found *scriptSet) {
	for len(p) > 0 {
		if s.Left == 0 {
			p = s.scanLine(p)
			continue
		}
		n := min(s.Left, len(p))
		if s.Keep {
			s.Arg = append(s.Arg, p[:n]...)
		}
		p = p[n:]
		s.Left -= n
		if s.Left == 0 {
			s.endArgument(found)
		}
	}
}

// scanLine consumes p up to the end of a line such as "*3" or "$5", and returns the rest.
func (s *respScanner) scanLine(p []byte) []byte {
	for i, c := range p {
		switch {
		case c == '\n':
			if s.Kind == '*' {
				s.Index = 0
				s.Script = 0
			} else if s.Kind == '$' {
				s.Left = s.Number + 2
				s.Keep = s.Index <= s.Script && s.Number <= maxScript
			}
			s.Kind = 0
			s.Number = 0
			return p[i+1:]
		case s.Kind == 0:
			s.Kind = c
		case '0' <= c && c <= '9' && s.Number < 1<<40:
			s.Number = 10*s.Number + int(c-'0')
		}
	}
	return nil
}

func (s *respScanner) endArgument(found *scriptSet) {
	if s.Keep {
		arg := s.Arg[:len(s.Arg)-2]
		is := func(word string) bool { return len(arg) == len(word) && bytes.EqualFold(arg, []byte(word)) }
		switch {
		case s.Index == 0 && (is("EVAL") || is("EVAL_RO")):
			s.Script = 1
		case s.Index == 0 && is("SCRIPT"):
			s.Script = 2
		case s.Index == 1 && s.Script == 2 && !is("LOAD"):
			s.Script = 0
		case s.Index > 0 && s.Index == s.Script:
			found.add(arg)
		}
		s.Arg = s.Arg[:0]
	}
	s.Index++
}

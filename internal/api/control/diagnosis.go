package control

import "time"

// Diagnose returns the part of a node or a client in a debug bundle.
var Diagnose = Command[DiagnosisRequest, Diagnosis]{"diagnose", LongTimeout, false}

// MaxProfile is the longest profile of the processor that a process takes.
const MaxProfile = 10 * time.Second

// A DiagnosisRequest is the argument of Diagnose.
type DiagnosisRequest struct {
	Profile time.Duration // how long to profile the processor; 0 for not at all
}

// A Diagnosis is what one process says about itself for a bug report. Its files are opaque to the
// caller, so a command of one release can collect those of any other release.
type Diagnosis struct {
	Files   map[string][]byte // by name, without a directory
	Missing map[string]string // why the process could not make the file with that name
}

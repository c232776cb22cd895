// Package loop is the runtime that the components of an engine share: the event queue, background
// work, the links to the peers and the means to stop. It holds no protocol state.
//
// The state of a component belongs to the event loop, which must not wait for the disk. A component
// passes slow work to Loop.Work, and that passes its result back with Loop.Post. Components start no
// goroutines, so a simulator that supplies Work and the clock decides the order of all events.
package loop

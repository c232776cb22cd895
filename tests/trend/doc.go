// Package trend decides whether a quantity that was sampled at regular intervals has levelled off.
//
// The first third of the samples is ignored, because caches and logs fill then. The rule compares the median of the
// last third with the median of the middle third. Medians ignore the peaks that restarts cause, and the
// sawtooth of a garbage collection, provided that a third of the run has several of each.
//
// The two medians are a third of the run apart. So the rule finds a steady leak if the leak exceeds the Tolerance in
// a third of the run, and cannot find a slower one.
package trend

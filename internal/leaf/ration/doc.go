// Package ration shares a limited number of bytes among parties that are not trusted.
//
// Each party is charged for what it uses, and its charges fade with time. A party may go on while it holds less than
// what is left of the pool. This is the dynamic threshold of Choudhury and Hahne (Dynamic Queue Length Thresholds
// for Shared-Memory Packet Switches, 1998). One greedy party gets half of the pool and two get a third each, so a
// modest party finds room without a share being reserved for it.
package ration

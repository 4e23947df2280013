// Package sim runs whole clusters in virtual time, with clients, faults and an operator that a seed chooses. A model
// that knows only what clients and commands were told judges the result.
//
// A run is a script of steps, such as "power 1,3" or "undelete t2". A failed run keeps its script, and a script in
// testdata is a test. See docs/internals/simulation.md.
package sim

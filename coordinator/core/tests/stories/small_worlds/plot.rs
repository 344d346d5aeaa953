//! Defines the small configurations whose interleavings are searched exhaustively.

/// A configuration to explore: two transactions, and the faults that may occur at any point.
pub(crate) struct Plot {
    pub(crate) name: &'static str,
    pub(crate) parts: [Part; 2],
    /// Whether the search may let one phase-two order fail.
    pub(crate) fails: bool,
    /// Whether the search may let a participant refuse one saga step.
    pub(crate) refuses: bool,
    /// How many times the clock may advance to the next deadline.
    pub(crate) passes: u8,
}

/// The behavior of one transaction's client and its two agents.
pub(crate) struct Part {
    pub(crate) timeout: &'static str,
    /// For each branch: its resource, rows and options in scenario syntax, or [`SAGA`] followed by
    /// a plan, or an empty string for no branch.
    pub(crate) branches: [&'static str; 2],
    /// If true, the second branch starts only after the first has registered. Otherwise both start
    /// concurrently.
    pub(crate) in_turn: bool,
    pub(crate) ends: Ends,
    pub(crate) exception: Exception,
}

/// How a client ends its transaction when every branch was registered. When one was refused it
/// rolls back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ends {
    Commits,
    /// The client rolls back at any point after its begin.
    RollsBack,
    /// The client does nothing, and the saga decides the transaction.
    LeavesToSaga,
}

/// The prefix that marks a branch description as a saga plan.
pub(crate) const SAGA: &str = "saga ";

/// What one of the two agents does instead of committing its branch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exception {
    None,
    /// The agent withdraws this branch's request, at any point.
    Withdraws(usize),
    /// The agent cannot tell whether this branch has committed locally.
    OutcomeUnknown(usize),
}

const COMMITS: Part = Part {
    timeout: "30s",
    branches: ["stock: apple wait 8s local", "orders: o1 wait 8s local"],
    in_turn: true,
    ends: Ends::Commits,
    exception: Exception::None,
};
const REVERSE_LOCK_ORDER: Part = Part {
    branches: ["orders: o1 wait 8s local", "stock: apple wait 8s local"],
    ..COMMITS
};
const CONCURRENT: Part = Part {
    in_turn: false,
    ..COMMITS
};
const ROLLS_BACK: Part = Part {
    ends: Ends::RollsBack,
    ..COMMITS
};
/// Two branches of one resource that share a row.
const SAME_ROW_TWICE: Part = Part {
    branches: [
        "stock: apple, pear wait 8s local",
        "stock: apple wait 8s local",
    ],
    ..COMMITS
};

/// A transaction that reads a row and later writes it.
const READS_FIRST: Part = Part {
    branches: [
        "stock: apple shared wait 8s local",
        "stock: apple wait 8s local",
    ],
    ..COMMITS
};
/// A transaction that adds 2 to an escrow column that was 0. `DECREMENTS` then subtracts 1 from
/// that column.
const INCREMENTS: Part = Part {
    branches: [
        "stock: apple +2 to 2 wait 8s local",
        "orders: o1 wait 8s local",
    ],
    ..COMMITS
};
const DECREMENTS: Part = Part {
    branches: [
        "stock: apple -1 to 1 wait 8s local",
        "orders: o1 shared wait 8s local",
    ],
    ..COMMITS
};

/// A transaction with two 3PC branches.
const THREE_PHASE: Part = Part {
    branches: ["pay in 3PC with \"five\"", "pay in 3PC with \"six\""],
    ..COMMITS
};
const AT_AND_THREE_PHASE: Part = Part {
    branches: ["stock: apple wait 8s local", "pay in 3PC with \"nine\""],
    ..COMMITS
};

/// A saga with two sequential steps.
const SEQUENTIAL_SAGA: Part = Part {
    branches: [
        "saga commits: flight on ship, hotel on ship after flight",
        "",
    ],
    ends: Ends::LeavesToSaga,
    ..COMMITS
};
/// A saga with two concurrent steps, and a third that depends on both.
const PARALLEL_SAGA: Part = Part {
    branches: [
        "saga commits: flight on ship, hotel on ship, car on ship after flight after hotel",
        "",
    ],
    ..SEQUENTIAL_SAGA
};
/// A transaction with an AT branch and a saga, which its client commits.
const AT_AND_SAGA: Part = Part {
    branches: [
        "stock: apple wait 8s local",
        "saga : flight on ship attempts 1",
    ],
    ..COMMITS
};
/// A transaction with one branch that conflicts with no other.
const UNCONTENDED: Part = Part {
    branches: ["stock: pear wait 8s local", ""],
    ..COMMITS
};

const fn plot(name: &'static str, parts: [Part; 2]) -> Plot {
    let (fails, refuses, passes) = (false, false, 0);
    Plot {
        name,
        parts,
        fails,
        refuses,
        passes,
    }
}

/// The configurations, each of which is explored exhaustively.
pub(crate) const PLOTS: &[Plot] = &[
    plot("both commit, locks in the same order", [COMMITS, COMMITS]),
    plot(
        "both commit, locks in crossing order",
        [COMMITS, REVERSE_LOCK_ORDER],
    ),
    plot(
        "both commit, their branches at once",
        [CONCURRENT, CONCURRENT],
    ),
    plot("one rolls back at any point", [COMMITS, ROLLS_BACK]),
    plot("both read a row and then write it", [READS_FIRST; 2]),
    plot(
        "one takes in escrow what the other put there and rolls back",
        [
            Part {
                ends: Ends::RollsBack,
                ..INCREMENTS
            },
            DECREMENTS,
        ],
    ),
    plot(
        "one with two branches on a row rolls back",
        [
            Part {
                ends: Ends::RollsBack,
                ..SAME_ROW_TWICE
            },
            SAME_ROW_TWICE,
        ],
    ),
    plot(
        "a queue for two rows of which one is free",
        [
            Part {
                branches: ["stock: apple wait 8s local", "stock: pear wait 8s local"],
                ..COMMITS
            },
            SAME_ROW_TWICE,
        ],
    ),
    plot(
        "an agent gives up its first branch",
        [
            Part {
                exception: Exception::Withdraws(0),
                ..COMMITS
            },
            REVERSE_LOCK_ORDER,
        ],
    ),
    plot(
        "an agent gives up its second branch on a row",
        [
            Part {
                exception: Exception::Withdraws(1),
                ..SAME_ROW_TWICE
            },
            COMMITS,
        ],
    ),
    plot(
        "an agent does not know whether it has committed",
        [
            Part {
                exception: Exception::OutcomeUnknown(1),
                ..COMMITS
            },
            COMMITS,
        ],
    ),
    Plot {
        fails: true,
        ..plot("an order fails", [COMMITS, ROLLS_BACK])
    },
    Plot {
        passes: 1,
        ..plot(
            "promises, one of which may not hear of the commit in time",
            [THREE_PHASE, AT_AND_THREE_PHASE],
        )
    },
    Plot {
        fails: true,
        ..plot(
            "one promise is taken back, another fails to hear of its commit",
            [
                Part {
                    ends: Ends::RollsBack,
                    ..THREE_PHASE
                },
                AT_AND_THREE_PHASE,
            ],
        )
    },
    Plot {
        passes: 1,
        ..plot(
            "time passes",
            [
                Part {
                    timeout: "9s",
                    ..COMMITS
                },
                COMMITS,
            ],
        )
    },
    plot(
        "two sagas, one rolled back at any point",
        [
            Part {
                ends: Ends::RollsBack,
                ..SEQUENTIAL_SAGA
            },
            SEQUENTIAL_SAGA,
        ],
    ),
    Plot {
        refuses: true,
        ..plot(
            "steps side by side, one cannot be done",
            [PARALLEL_SAGA, UNCONTENDED],
        )
    },
    plot(
        "steps side by side, rolled back at any point",
        [
            Part {
                ends: Ends::RollsBack,
                ..PARALLEL_SAGA
            },
            UNCONTENDED,
        ],
    ),
    Plot {
        fails: true,
        ..plot(
            "a step or its compensation fails, beside a branch of AT",
            [AT_AND_SAGA, UNCONTENDED],
        )
    },
    Plot {
        fails: true,
        ..plot(
            "a saga is rolled back, and an order fails",
            [
                Part {
                    ends: Ends::RollsBack,
                    ..SEQUENTIAL_SAGA
                },
                UNCONTENDED,
            ],
        )
    },
    Plot {
        passes: 2,
        ..plot("time passes for steps", [SEQUENTIAL_SAGA, UNCONTENDED])
    },
];

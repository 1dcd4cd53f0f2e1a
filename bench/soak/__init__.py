"""`make soak`: real processes under churn at a constant live size, in which nothing may grow.

`site` starts the processes, `load` has the kinds of churn, and `churn` paces them. `samples`
measures, `verdict` judges, and `charts` draws. docs/internals/fleets.md has the method.
"""

name: Feature request
description: Suggest an improvement to the library, the server or the documentation.
labels: [enhancement]
body:
  - type: textarea
    id: problem
    attributes:
      label: What are you building, and what is in your way?
    validations:
      required: true
  - type: textarea
    id: proposal
    attributes:
      label: What would help?
      description: For a new API, show the code that you would like to write.

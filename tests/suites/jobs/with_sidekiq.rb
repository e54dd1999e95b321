# Sidekiq with two queues. The producer's loop is that of workload.py.

require "sidekiq"

def note(state, number)
  File.write(File.join(ENV.fetch("JOBS_FOLDER"), state), "#{number}\n", mode: "a")
end

class Job
  include Sidekiq::Worker

  def perform(number)
    note("done", number)
  end
end

if $PROGRAM_NAME == __FILE__
  (0..).each do |number|
    break if IO.select([$stdin], nil, nil, 0.2)

    Job.set(queue: number.even? ? "urgent" : "default").perform_async(number)
    note("acknowledged", number)
  rescue Redis::BaseError => e
    warn e.full_message
    note("failed", number)
  end
end
